import { execFileSync, fork, spawnSync, type ForkOptions } from 'node:child_process';
import { once } from 'node:events';
import { existsSync, mkdirSync, readFileSync, writeFileSync } from 'node:fs';
import { dirname, join, posix } from 'node:path';

import type { Commands as SharedCommands } from './replica-process.js';

export const COMMITS = {
  '0.1': '0b14c72',
  '0.2': '6c55342',
  '0.3': 'a37ae7cb',
  '0.4': '70c22d40',
  '0.5': '3acafec3',
  '0.6': '570b068d',
  '0.7': 'b1f9b0bf',
  '0.8': '6475e2a3',
  '0.9': '761bbbe9',
  '0.10': 'c31fd394',
  '1.0': '9c590e83',
  '1.1': '70dd2f4d',
  '1.2': '0460f6b3',
  '1.3': '81cc5582',
  '1.4': '802a6507',
  '1.5': '595458cb',
  '1.6': '300b380d',
  '1.7': '06acb479',
  '2.0': 'fd0c0885',
};
export type Release = keyof typeof COMMITS;

/** The one release that runs beside this version. */
export const LAST_RELEASE = '2.0' satisfies Release;

/** The order in which the last release and this version touch the same data: an upgrade, and a rollback. */
export const DIRECTIONS = [
  [LAST_RELEASE, 'present'],
  ['present', LAST_RELEASE],
] as const;
export type Neighbour = (typeof DIRECTIONS)[number][number];

const SAME_FORMAT_AS_BEFORE: readonly Release[] = ['1.2', '1.4', '1.5', '1.6'];

/** The releases whose stored data is tested: the first of each format, and the last of each major version. */
export const RECORDED_RELEASES = (Object.keys(COMMITS) as Release[]).filter(
  (release) => !SAME_FORMAT_AS_BEFORE.includes(release),
);

export const recordedSince = (oldest: Release) => RECORDED_RELEASES.slice(RECORDED_RELEASES.indexOf(oldest));

export const REPOSITORY = join(import.meta.dirname, '../..');
const APPLICATION = 'test/compatibility/replica-process.ts';
const COPIED_WITH_APPLICATION = [
  'test/support/store-places.ts',
  'test/support/processes/serve-commands.ts',
  'test/compatibility/release-options.ts',
];

/** A test application that runs in a child process, and executes one command at a time. */
export class Replica<Commands extends Record<string, (...args: never[]) => unknown> = SharedCommands> {
  readonly #child;
  readonly #exited;

  /** @param version with `installed`, `application` is a compiled file in a project that has its own packages */
  constructor(version: Release | 'present' | 'installed', application = APPLICATION) {
    const options: ForkOptions = { serialization: 'advanced', execArgv: ['--no-warnings'] };
    if (version === 'installed') {
      this.#child = fork(application, options);
    } else {
      const root = version === 'present' ? REPOSITORY : checkOut(version, application);
      this.#child = fork(
        join(REPOSITORY, 'test/support/processes/run-typescript.mjs'),
        [join(root, application), version],
        options,
      );
    }
    this.#exited = once(this.#child, 'exit').then(() => [{ error: `the replica of ${version} has exited` }]);
  }

  async do<Name extends keyof Commands>(
    name: Name,
    ...args: Parameters<Commands[Name]>
  ): Promise<Awaited<ReturnType<Commands[Name]>>> {
    this.#child.send([name, args]);
    const [{ value, error }] = (await Promise.race([once(this.#child, 'message'), this.#exited])) as [
      { value: never; error?: string },
    ];
    if (error) throw new Error(error);
    return value;
  }

  signal(signal: 'SIGSTOP' | 'SIGCONT') {
    this.#child.kill(signal);
  }

  async kill(signal: 'SIGKILL' | 'SIGTERM' = 'SIGKILL') {
    this.#child.kill(signal);
    await this.#exited;
  }
}

/** Takes the sources of a release from the git history, and returns their folder. */
export function sourcesOf(release: Release) {
  const root = join(REPOSITORY, '.cache/releases', release);
  if (!existsSync(join(root, 'tsconfig.json'))) {
    if (spawnSync('git', ['cat-file', '-e', COMMITS[release]], { cwd: REPOSITORY }).status !== 0)
      throw new Error(
        `Release ${release} is not in the git history. Use a full clone, or run git fetch --unshallow.`,
      );
    mkdirSync(root, { recursive: true });
    const input = execFileSync(
      'git',
      ['archive', COMMITS[release], 'libs/distributed-lock/src', 'tsconfig.json'],
      { cwd: REPOSITORY, maxBuffer: 2 ** 26 },
    );
    execFileSync('tar', ['-x', '--exclude=*.spec.ts'], { cwd: root, input });
  }
  return root;
}

/** Makes the sources of a release runnable. Returns their folder, and the file of each entry point in it. */
export function libraryOf(release: Release) {
  const root = sourcesOf(release);
  const { paths } = JSON.parse(readFileSync(join(root, 'tsconfig.json'), 'utf8')).compilerOptions;
  // The browser code of a release is not checked out. Its dashboard serves its data, and an empty page.
  const assets = join(root, 'libs/distributed-lock/src/dashboard/assets.ts');
  if (existsSync(assets)) writeFileSync(assets, "export const pageAssets = { html: '', css: '', js: '' };");
  return { root, paths: paths as Record<string, [string]> };
}

/** Copies the test application into the folder with a release's sources, so that it runs on that release. */
function checkOut(release: Release, application: string) {
  const { root, paths } = libraryOf(release);
  for (const file of [application, ...COPIED_WITH_APPLICATION]) {
    const sourceOf = (name: string) => posix.relative(dirname(file), paths[name]![0]);
    mkdirSync(dirname(join(root, file)), { recursive: true });
    writeFileSync(
      join(root, file),
      readFileSync(join(REPOSITORY, file), 'utf8')
        // A release may lack the entry point of a newer store, and is never asked to open it.
        .replace(/^import .* from '(nestjs-distributed-lock.*)';$/gm, (line, name: string) =>
          name in paths ? line : '',
        )
        .replace(/(?<=')nestjs-distributed-lock[^']*/g, sourceOf),
    );
  }
  return root;
}
