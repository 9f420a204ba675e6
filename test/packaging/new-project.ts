import { mkdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { dirname, join } from 'node:path';
import type { CodeBlock } from '../architecture/document-code.js';
import { REPOSITORY } from '../architecture/repository-files.js';
import { npm, run } from './packed-library.js';

export interface Versions {
  readonly nest: 10 | 11 | 12;
}

/** What of `nest new` compiles and tests. The rest, such as linters, takes most of the time to install. */
const NEEDED = /^(@nestjs\/testing|@types\/.+|typescript|jest|ts-jest|vitest|vite-tsconfig-paths)$/;

/** Installs the templates of Nest that new projects are made with. */
export function installTools(folder: string): void {
  mkdirSync(join(folder, 'better-sqlite3'), { recursive: true });
  writeFileSync(join(folder, 'package.json'), '{}');
  const templates = [10, 11, 12].map((version) => `nest-${version}@npm:@nestjs/schematics@${version}`);
  npm(['install', '--no-bin-links', ...templates, '@arethetypeswrong/core@0.18'], folder);
  // better-sqlite3 is compiled for a minute. libsql has its interface, and comes compiled.
  const driver = { name: 'better-sqlite3', version: '12.0.0', dependencies: { libsql: '^0.5.0' } };
  writeFileSync(join(folder, 'better-sqlite3/package.json'), JSON.stringify(driver));
  writeFileSync(join(folder, 'better-sqlite3/index.js'), `module.exports = require('libsql');`);
}

/** What `nest new` makes. */
export class NewProject {
  readonly #tools: string;
  readonly #folder: string;
  readonly #versions: Versions;

  /** @param variables the environment in which the application runs. Its tests run without them */
  constructor(
    tools: string,
    versions: Versions,
    private readonly variables: NodeJS.ProcessEnv = {},
  ) {
    const name = `with-nest-${versions.nest}`;
    this.#tools = tools;
    this.#folder = join(tools, name);
    this.#versions = versions;
    const cli = join(REPOSITORY, 'node_modules/@nestjs/cli/bin/nest.js');
    const options = ['--collection', `nest-${versions.nest}`, '--package-manager', 'npm', '--no-observe'];
    run(process.execPath, [cli, 'new', name, '--skip-git', '--skip-install', ...options], tools);
    const settings = JSON.parse(readFileSync(join(this.#folder, 'package.json'), 'utf8'));
    for (const each of Object.keys(settings.devDependencies)) {
      if (!NEEDED.test(each)) delete settings.devDependencies[each];
    }
    writeFileSync(join(this.#folder, 'package.json'), JSON.stringify(settings));
  }

  /** These, and what is still missing of package.json. `better-sqlite3` is the one of {@link installTools}. */
  install(packages: readonly string[] = []): void {
    const names = packages.map((name) => (name === 'better-sqlite3' ? join(this.#tools, name) : name));
    npm(['install', '--install-links', '--no-audit', '--prefer-offline', ...names], this.#folder);
  }

  write(files: readonly Pick<CodeBlock, 'name' | 'code'>[]): void {
    for (const { name, code } of files) {
      // As the README says: only Nest 12 has `.js` there.
      const own = this.#versions.nest === 12 ? code : code.replaceAll(/(from '\.[^']*)\.js'/g, "$1'");
      const path = join(this.#folder, name);
      mkdirSync(dirname(path), { recursive: true });
      writeFileSync(path, own);
    }
  }

  read(name: string): Pick<CodeBlock, 'name' | 'code'> {
    return { name, code: readFileSync(join(this.#folder, name), 'utf8') };
  }

  change(name: string, from: string | RegExp, to: string): void {
    const { code } = this.read(name);
    const changed = code.replace(from, to);
    if (changed === code) throw new Error(`${name} has no ${String(from)}:\n${code}`);
    this.write([{ name, code: changed }]);
  }

  remove(name: string): void {
    rmSync(join(this.#folder, name), { force: true });
  }

  /** @throws with what the compiler says */
  compile(): void {
    run(process.execPath, ['node_modules/typescript/bin/tsc', '-p', 'tsconfig.build.json'], this.#folder);
  }

  /** Runs the tests of one file. @throws with what the project's own test runner says */
  test(file: string): void {
    npm(['test', '--', file], this.#folder);
  }

  /** Runs a compiled file, and returns its last line, which is JSON. */
  run(file: string, environment: NodeJS.ProcessEnv = {}): unknown {
    const printed = run(process.execPath, [file], this.#folder, { ...this.variables, ...environment });
    return JSON.parse(printed.trim().split('\n').at(-1) ?? '');
  }

  /** What `npx nestjs-distributed-lock audit` says of the application. */
  audit(file: string, environment: NodeJS.ProcessEnv): unknown {
    const program = 'node_modules/.bin/nestjs-distributed-lock';
    return JSON.parse(
      run(process.execPath, [program, 'audit', file, '--json'], this.#folder, {
        ...this.variables,
        ...environment,
      }),
    );
  }
}
