import { mkdtempSync, readFileSync, writeFileSync } from 'node:fs';
import { basename, join } from 'node:path';

import ts from 'typescript';

import { REPOSITORY } from '../architecture/repository-files.js';
import { Opened } from '../support/opened.js';
import { BOOKED_ONCE, readmeApplication } from '../support/readme-application.js';
import { describeWithServers, startPostgres, startRedis } from '../support/servers/index.js';
import { npm, readJson, run, type PackedLibrary } from './packed-library.js';

const PEERS = '@nestjs/common @nestjs/core @nestjs/platform-express @nestjs/typeorm typeorm pg ioredis';

const compilerOptions: ts.CompilerOptions = {
  module: ts.ModuleKind.ES2022,
  target: ts.ScriptTarget.ES2022,
  experimentalDecorators: true,
  emitDecoratorMetadata: true,
};

export function describeReadmeBook(packed: () => PackedLibrary): void {
  describeWithServers(['redis', 'postgres'], "the README's book(), installed from the tarball", () => {
    const opened = new Opened();
    const files = readmeApplication(readFileSync(join(REPOSITORY, 'README.md'), 'utf8'));
    let project: string;

    beforeAll(() => {
      const { folder, tarball } = packed();
      const { packages } = readJson('package-lock.json');
      const peers = PEERS.split(' ').map((name) => `${name}@${packages[`node_modules/${name}`].version}`);
      project = mkdtempSync(join(folder, 'readme-'));
      writeFileSync(join(project, 'package.json'), '{ "type": "module" }');
      npm(['install', '--ignore-scripts', '--no-audit', '--prefer-offline', tarball, ...peers], project);
      for (const { name, code } of files)
        writeFileSync(join(project, `${basename(name, '.ts')}.js`), ts.transpile(code, compilerOptions));
    });

    it('needs no option besides the store and the namespace', () => {
      const [, options = ''] = /DistributedLockModule\.forRoot\(\{(.*?)\}\)/s.exec(files[1]!.code) ?? [];
      expect(options.replace(/\/\/.*/g, '').match(/\w+(?=:)/g)).toEqual(['store', 'namespace']);
    });

    it.each(['Redis', 'PostgreSQL'])('books each instalment once, with the store %s', async (store) => {
      const DATABASE_URL = opened.server(await startPostgres()).url;
      const LOCK_STORE = store === 'Redis' ? opened.server(await startRedis()).url : DATABASE_URL;
      const script = `import { bookInstalments } from './main.js'; console.log(JSON.stringify(await bookInstalments()));`;
      const variables = { DATABASE_URL, LOCK_STORE, LOCK_NAMESPACE: 'shop-dev', NODE_ENV: undefined };
      const printed = run(process.execPath, ['--input-type=module', '-e', script], project, variables);
      expect(JSON.parse(printed)).toEqual(BOOKED_ONCE);
    });
  });
}
