// Runs the API of test/nest/routes on the older versions of Nest. Its own spec runs it on the newest.

import { mkdtempSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';

import { transformFileSync } from '@swc/core';

import { Replica, REPOSITORY } from '../compatibility/releases.js';
import { API, describeApi } from '../nest/routes/api-behaviour.js';
import type { Commands } from '../nest/routes/api-process.js';
import { describeWithServers } from '../support/servers/index.js';
import { npm, packLibrary, type PackedLibrary } from './packed-library.js';

/** For an installation, or the build: seconds, and minutes on a busy machine. */
jest.setTimeout(600_000);

describeWithServers(['redis'], 'an existing API with idempotentRoutes', () => {
  let library: PackedLibrary;
  beforeAll(() => void (library = packLibrary()));
  afterAll(() => library.remove());

  describe.each([
    { nest: 10, others: ['@nestjs/swagger@7', '@fastify/multipart@8'] },
    { nest: 11, others: ['@nestjs/swagger@11', '@fastify/multipart@9'] },
  ])('on Nest $nest', ({ nest, others }) => {
    let api: Replica<Commands>;
    beforeAll(() => {
      const project = mkdtempSync(join(library.folder, 'routes-'));
      const ofNest = ['common', 'core', 'platform-express', 'platform-fastify'].map(
        (name) => `@nestjs/${name}@${nest}`,
      );
      writeFileSync(join(project, 'package.json'), '{}');
      npm(
        ['install', '--ignore-scripts', '--no-audit', library.tarball, 'ioredis@5', ...ofNest, ...others],
        project,
      );
      const { code } = transformFileSync(join(REPOSITORY, API), {
        swcrc: false,
        module: { type: 'commonjs' },
        jsc: {
          target: 'es2022',
          parser: { syntax: 'typescript', decorators: true },
          transform: { legacyDecorator: true, decoratorMetadata: true },
        },
      });
      writeFileSync(join(project, 'main.cjs'), code);
      api = new Replica('installed', join(project, 'main.cjs'));
    });
    afterAll(() => api.kill());

    describeApi(() => api);
  });
});
