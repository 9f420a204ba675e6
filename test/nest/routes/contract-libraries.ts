import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';

import { buildSync } from 'esbuild';

import { REPOSITORY } from '../../architecture/repository-files.js';
import { npm } from '../../packaging/packed-library.js';

const RELEASES = {
  '@orpc/contract': '1.14.14',
  '@orpc/nest': '1.14.14',
  '@orpc/server': '1.14.14',
  '@trpc/server': '11.37.2',
  '@ts-rest/core': '3.52.1',
  '@ts-rest/nest': '3.52.1',
  'nestjs-trpc': '2.13.0',
  zod: '3.25.76',
};

const ENTRY = `
  export { oc } from '@orpc/contract';
  export { Implement, implement } from '@orpc/nest';
  export { TsRestHandler, tsRestHandler } from '@ts-rest/nest';
  export { Ctx, Mutation, Router, TRPCModule } from 'nestjs-trpc';`;

/** Installs ts-rest, oRPC and nestjs-trpc, and loads them on this repository's Nest. Their types exist only at run time. */
// eslint-disable-next-line @typescript-eslint/no-explicit-any
export function loadContractLibraries(): any {
  const cache = join(REPOSITORY, 'node_modules/.cache');
  mkdirSync(cache, { recursive: true });
  const folder = mkdtempSync(join(cache, 'contracts-'));
  try {
    writeFileSync(join(folder, 'package.json'), JSON.stringify({ dependencies: RELEASES }));
    npm(['install', '--ignore-scripts', '--no-audit', '--prefer-offline', '--legacy-peer-deps'], folder);
    const outfile = join(folder, 'bundle.cjs');
    buildSync({
      stdin: { contents: ENTRY, resolveDir: folder },
      outfile,
      bundle: true,
      platform: 'node',
      external: ['@nestjs/*', 'rxjs', 'reflect-metadata'],
      supported: { 'dynamic-import': false },
      logLevel: 'error',
    });
    return jest.requireActual(outfile);
  } finally {
    rmSync(folder, { recursive: true });
  }
}
