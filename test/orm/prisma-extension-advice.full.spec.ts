/* Follows the advice of the Prisma page on ZenStack and prisma-field-encryption, with the real packages. */
import { execFile } from 'node:child_process';
import { mkdirSync, mkdtempSync, readFileSync, rmSync, symlinkSync, writeFileSync } from 'node:fs';
import { dirname, join } from 'node:path';
import { promisify } from 'node:util';

import { build } from 'esbuild';
import ts from 'typescript';

import { stepsOf } from '../architecture/document-code.js';
import { REPOSITORY } from '../architecture/repository-files.js';
import { run } from '../packaging/packed-library.js';
import { describeOnDatabases } from '../support/databases.js';
import { installPinned } from '../support/pinned-packages.js';
import { Bank } from './bank.js';
import { driver } from './libraries.js';
import { install } from './write-trigger/outcome.js';

const PAGE = 'docs/fencing/prisma.md';
const PACKAGES = {
  zenstack: '2.22.3',
  '@zenstackhq/runtime': '2.22.3',
  'prisma-field-encryption': '1.6.0',
  zod: '4.1.12',
};

const SCHEMA = `
  generator client {
    provider = "prisma-client"
    output = "../src/generated/prisma"
    moduleFormat = "esm"
    importFileExtension = "js"
  }
  datasource db {
    provider = "postgresql"
  }
  model Account {
    id Int @id
    balance Int
    @@auth
    @@allow('all', true)
    @@map("account")
  }
  model Note {
    id Int @id
    owner Int
    text String
    @@allow('all', owner == auth().id)
    @@map("note")
  }
`;

/** ZenStack runs `npx prisma generate`. Neither tool may use the network. */
const OFFLINE = {
  DO_NOT_TRACK: '1',
  CHECKPOINT_DISABLE: '1',
  PRISMA_SCHEMA_ENGINE_BINARY: process.execPath,
  npm_config_offline: 'true',
  npm_config_update_notifier: 'false',
};

const ZENSTACK = `
  import { AsyncLocalStorage } from 'node:async_hooks';
  import { enhance } from '../generated/zenstack/enhance.js';
  export const users = new AsyncLocalStorage<{ id: number }>();
`;

/** The extension needs `dmmf`, because the generator `prisma-client` writes no models to `@prisma/client`. */
const ENCRYPTION = `
  import { fieldEncryptionExtension } from 'prisma-field-encryption';
  const encryptionKey = 'k1.aesgcm256.${Buffer.alloc(32, 1).toString('base64')}';
  const fields = [
    { name: 'id', type: 'Int', isId: true, isList: false, isUnique: false },
    { name: 'text', type: 'String', isId: false, isList: false, isUnique: false, documentation: '@encrypted' },
  ];
  const dmmf = { datamodel: { models: [{ name: 'Note', fields }] } };
`;
const ENCRYPTED = 'prisma.$extends(fieldEncryptionExtension({ encryptionKey, dmmf }))';

/** Two users have their transactions open at once. Each reads the notes, and then changes all that it may. */
const TWO_USERS = `
  let open = 0;
  let release;
  const bothOpen = new Promise((resolve) => (release = resolve));
  const visit = (id) => recipe.users.run({ id }, () => fenced(id, async (tx) => {
    if (++open === 2) release();
    await bothOpen;
    const notes = await tx.note.findMany({ orderBy: { id: 'asc' } });
    const update = await tx.note.updateMany({ data: { text: 'by ' + id } }).catch((error) => error.meta);
    return { read: notes.map((note) => note.id), ...update };
  }));
  return Promise.all([visit(1), visit(2)]);
`;

function adviceAfter(words: string): string {
  const code = readFileSync(join(REPOSITORY, PAGE), 'utf8').split(`${words} \``)[1]?.split('`')[0];
  if (!code) throw new Error(`${PAGE} has no code after "${words}".`);
  return code;
}

const getter = () => adviceAfter('ZenStack needs a getter:');
const cast = () => adviceAfter('With prisma-field-encryption 1.6, cast the extended client:');

describeOnDatabases(['postgres'], 'the advice on extensions of Prisma', () => {
  const bank = new Bank('postgres', driver);
  let project: string;
  let options: ts.CompilerOptions;

  beforeAll(async () => {
    const modules = join(installPinned('prisma-extensions', PACKAGES), 'node_modules');
    mkdirSync(join(REPOSITORY, '.cache'), { recursive: true });
    project = mkdtempSync(join(REPOSITORY, '.cache/recipe-'));
    symlinkSync(modules, join(project, 'node_modules'), 'junction');
    writeFileSync(join(project, 'package.json'), '{ "type": "module" }');
    writeFileSync(join(project, 'schema.zmodel'), SCHEMA);
    const flags = ['--offline', '--no-compile', '--output', 'src/generated/zenstack'];
    run(process.execPath, [join(modules, 'zenstack/bin/cli'), 'generate', ...flags], project, OFFLINE);
    const { config } = ts.readConfigFile(join(REPOSITORY, 'tsconfig.json'), (path) => ts.sys.readFile(path));
    options = ts.parseJsonConfigFileContent(config, ts.sys, REPOSITORY).options;
    await bank.admin.query('CREATE TABLE note (id int PRIMARY KEY, owner int NOT NULL, text text NOT NULL)');
    await install(bank, 'account', { key: 'account:<id>' });
  }, 600_000);
  beforeEach(() => bank.admin.query('DELETE FROM note'));
  afterAll(() => project && rmSync(project, { recursive: true }));

  /** Writes the files of the page, with `extended` as the result of `extend()`. Returns their paths. */
  function recipeWith(preamble: string, extended: string): string[] {
    const folder = mkdtempSync(join(project, 'src/variant-'));
    const plain = 'const extend = (prisma: PrismaService) => prisma;';
    const files = stepsOf(PAGE).at(-1)!;
    if (!files.some(({ code }) => code.includes(plain))) throw new Error(`${PAGE} has another extend().`);
    return files.map(({ name, code }) => {
      const file = join(folder, name.replace('src/', ''));
      const changed = code
        .replace("'./generated/", "'../generated/")
        .replace(plain, () => `${preamble}\nconst extend = (prisma: PrismaService) => ${extended};`);
      writeFileSync(file, changed);
      return file;
    });
  }

  function typeErrorsOf(files: string[]): string[] {
    const program = ts.createProgram(files, options);
    return files
      .map((file) => program.getSourceFile(file))
      .flatMap((file) => [...program.getSyntacticDiagnostics(file), ...program.getSemanticDiagnostics(file)])
      .map(({ file, messageText }) => {
        return `${file!.fileName.split('/').at(-1)}: ${ts.flattenDiagnosticMessageText(messageText, '\n')}`;
      });
  }

  /** Starts the application of the page in its own process, and returns what `body` returns. */
  async function resultOf(files: string[], body: string): Promise<unknown> {
    await bank.replica({ service: { namespace: 'bank-dev' } }); // creates the tables
    const folder = dirname(files[0]!);
    const contents = `
      import { NestFactory } from '@nestjs/core';
      import { LockService } from 'nestjs-distributed-lock';
      import { AppModule } from './app.module.js';
      import * as recipe from './database.js';

      const app = await NestFactory.createApplicationContext(AppModule, { logger: ['error'] });
      const fenced = (id, work) =>
        app.get(LockService).withLock('account:' + id, () => app.get(recipe.Database).transaction(work));
      console.log(JSON.stringify(await (async () => { ${body} })()));
      await app.close();
    `;
    // esbuild does not emit the metadata that Nest needs.
    const compilerOptions = { ...options, module: ts.ModuleKind.Preserve, moduleResolution: undefined };
    for (const file of files)
      writeFileSync(file.replace(/ts$/, 'js'), ts.transpile(readFileSync(file, 'utf8'), compilerOptions));
    writeFileSync(join(folder, 'main.js'), contents);
    const outfile = join(folder, 'bundle.mjs');
    await build({
      entryPoints: [join(folder, 'main.js')],
      outfile,
      tsconfig: join(REPOSITORY, 'tsconfig.json'),
      bundle: true,
      keepNames: true,
      platform: 'node',
      format: 'esm',
      packages: 'external',
      logLevel: 'error',
    });
    const { stdout } = await promisify(execFile)(process.execPath, [outfile], {
      env: { ...process.env, DATABASE_URL: bank.url, LOCK_STORE: 'memory:', LOCK_NAMESPACE: 'bank-dev' },
      timeout: 120_000,
    });
    return JSON.parse(stdout);
  }

  async function storedTexts(): Promise<string[]> {
    const rows: { text: string }[] = await bank.admin.query('SELECT text FROM note ORDER BY id');
    return rows.map(({ text }) => text);
  }

  describe('ZenStack', () => {
    const enhancedWith = (context: string) => recipeWith(ZENSTACK, `enhance(prisma, ${context})`);

    beforeEach(() => bank.admin.query("INSERT INTO note VALUES (1, 1, 'old'), (2, 2, 'old'), (3, 1, 'old')"));

    it('compiles with the getter', () => {
      expect(typeErrorsOf(enhancedWith(getter()))).toEqual([]);
    });

    it('lets each user read and change only their own rows, with the getter', async () => {
      expect(await resultOf(enhancedWith(getter()), TWO_USERS)).toEqual([
        { read: [1, 3], count: 2 },
        { read: [2], count: 1 },
      ]);
      expect(await storedTexts()).toEqual(['by 1', 'by 2', 'by 1']);
    });

    it('treats each user as anonymous without the getter', async () => {
      const denied = { read: [], reason: 'ACCESS_POLICY_VIOLATION' };
      expect(await resultOf(enhancedWith('{ user: users.getStore() }'), TWO_USERS)).toEqual([denied, denied]);
      expect(await storedTexts()).toEqual(['old', 'old', 'old']);
    });
  });

  describe('prisma-field-encryption', () => {
    it('does not compile without the cast', () => {
      expect(typeErrorsOf(recipeWith(ENCRYPTION, ENCRYPTED))).toEqual([
        expect.stringMatching(/^database\.ts: .*Property '\$transaction' is missing/s),
      ]);
    });

    it('compiles with the cast, and has a typed tx', () => {
      const wrongType = `
        // @ts-expect-error the text is a string
        export const wrong = (tx: Tx) => tx.note.updateMany({ data: { text: 1 } });
      `;
      expect(typeErrorsOf(recipeWith(ENCRYPTION + wrongType, `${ENCRYPTED} ${cast()}`))).toEqual([]);
    });

    it('encrypts what tx writes, and decrypts what it reads', async () => {
      const body = `
        await fenced(1, (tx) => tx.note.create({ data: { id: 1, owner: 1, text: 'secret' } }));
        return fenced(1, (tx) => tx.note.findMany());
      `;
      expect(await resultOf(recipeWith(ENCRYPTION, `${ENCRYPTED} ${cast()}`), body)).toEqual([
        { id: 1, owner: 1, text: 'secret' },
      ]);
      expect(await storedTexts()).toEqual([expect.stringMatching(/^v1\.aesgcm256\./)]);
    });

    it('does not start without dmmf', async () => {
      const extended = `prisma.$extends(fieldEncryptionExtension({ encryptionKey })) ${cast()}`;
      await expect(resultOf(recipeWith(ENCRYPTION, extended), 'return 0;')).rejects.toThrow(
        "Cannot find module '.prisma/client/default'",
      );
    });
  });
});
