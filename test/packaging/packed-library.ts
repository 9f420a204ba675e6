import { spawnSync } from 'node:child_process';
import {
  cpSync,
  mkdirSync,
  mkdtempSync,
  readdirSync,
  readFileSync,
  realpathSync,
  rmSync,
  symlinkSync,
  writeFileSync,
} from 'node:fs';
import { tmpdir } from 'node:os';
import { dirname, join } from 'node:path';
import { pathToFileURL } from 'node:url';

const REPOSITORY = dirname(dirname(import.meta.dirname));
export const NAME = 'nestjs-distributed-lock';
/** From here, npm installs the last commit. */
export const GIT_URL = `git+${pathToFileURL(REPOSITORY).href}`;
export const readJson = (path: string) => JSON.parse(readFileSync(join(REPOSITORY, path), 'utf8'));
export const ENTRY_POINTS = Object.keys(readJson('tsconfig.json').compilerOptions.paths);

/** The library as its users get it: built, packed and unpacked, beside the dependencies of this repository. */
export interface PackedLibrary {
  /** A temporary folder, for whatever is made with it. */
  readonly folder: string;
  /** The unpacked tarball. */
  readonly source: string;
  /** What `npm install` takes. */
  readonly tarball: string;
  /** Paths in the tarball. */
  readonly files: readonly string[];
  /** What has to be downloaded. */
  readonly bytes: number;
  /** A project that has the library installed, and everything of ours except the packages named in `without`. */
  project(without?: readonly string[]): Project;
  remove(): void;
}

export interface Project {
  readonly folder: string;
  /** Runs `code` as an ES module of this project. */
  run(code: string): { readonly status: number | null; readonly output: string };
}

/** Runs `npm pack`, as the README says. It builds only if the sources have changed. */
export function packLibrary(): PackedLibrary {
  const root = realpathSync(mkdtempSync(join(tmpdir(), 'lock-pack-')));
  const [packed] = JSON.parse(npm(['pack', '--json', '--pack-destination', root], REPOSITORY)) as [Packed];
  const unpacked = join(root, 'unpacked');
  mkdirSync(unpacked);
  run('tar', ['-xf', join(root, packed.filename), '-C', unpacked], root);
  return {
    folder: root,
    source: join(unpacked, 'package'),
    tarball: join(root, packed.filename),
    files: packed.files.map((file) => file.path),
    bytes: packed.size,
    project: (without = []) =>
      createProject(join(unpacked, 'package'), mkdtempSync(join(root, 'project-')), without),
    remove: () => rmSync(root, { recursive: true, force: true }),
  };
}

interface Packed {
  readonly size: number;
  readonly filename: string;
  readonly files: readonly { readonly path: string }[];
}

function createProject(library: string, folder: string, without: readonly string[]): Project {
  const modules = join(folder, 'node_modules');
  cpSync(library, join(modules, NAME), { recursive: true });
  for (const name of installedPackages()) if (name !== NAME && !without.includes(name)) link(modules, name);
  return { folder, run: (code) => runModule(folder, code) };
}

function installedPackages(): string[] {
  const modules = join(REPOSITORY, 'node_modules');
  return readdirSync(modules)
    .filter((name) => !name.startsWith('.'))
    .flatMap((name) => (name.startsWith('@') ? scoped(modules, name) : [name]));
}

const scoped = (modules: string, scope: string): string[] =>
  readdirSync(join(modules, scope)).map((name) => `${scope}/${name}`);

function link(modules: string, name: string): void {
  mkdirSync(dirname(join(modules, name)), { recursive: true });
  symlinkSync(join(REPOSITORY, 'node_modules', name), join(modules, name));
}

function runModule(folder: string, code: string): { status: number | null; output: string } {
  const file = join(folder, 'main.mjs');
  writeFileSync(file, code);
  const ended = spawnSync(process.execPath, [file], { cwd: folder, encoding: 'utf8' });
  return { status: ended.status, output: ended.stdout + ended.stderr };
}

/** `node` runs npm, and all that npm runs. */
export function npm(args: readonly string[], cwd: string): string {
  const script = process.env['npm_execpath'];
  return script?.endsWith('.js') ? run(process.execPath, [script, ...args], cwd) : run('npm', args, cwd);
}

/** Jest's timeout cannot end a synchronous call. It leaves room for an installation that builds the library. */
const COMMAND_LIMIT_MS = 900_000;

/** @returns its standard output @throws unless it ends well, with all that it has printed */
export function run(
  program: string,
  args: readonly string[],
  cwd: string,
  environment: NodeJS.ProcessEnv = {},
): string {
  const env = { ...process.env, FORCE_COLOR: '0', ...environment };
  const ended = spawnSync(program, args, { cwd, encoding: 'utf8', env, timeout: COMMAND_LIMIT_MS });
  if (ended.error) throw ended.error;
  if (ended.status === 0) return ended.stdout;
  throw new Error(
    `${program} ${args.join(' ')} ended with ${String(ended.status)}:\n${ended.stdout}${ended.stderr}`,
  );
}
