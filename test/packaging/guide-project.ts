// A project that is made by following a guide: its shell commands, its files and its diffs.
import { type ChildProcess, spawn } from 'node:child_process';
import { once } from 'node:events';
import { mkdirSync, readFileSync, writeFileSync } from 'node:fs';
import { dirname, join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import { stepsOf } from '../architecture/document-code.js';
import { REPOSITORY } from '../architecture/repository-files.js';
import { freePort } from '../support/servers/free-port.js';
import { run } from './packed-library.js';

/**
 * Flags for `nest new`. `--no-observe` leaves out `@nestjs/observe`, which would report to its vendor. `--skip-install`
 * is safe because the guide's own `npm install` also installs the template's packages.
 */
const NEST_NEW_FLAGS = '--no-observe --skip-skills --skip-git --skip-install </dev/null';

export class GuideProject {
  readonly #text: string;
  readonly #folder: string;
  readonly #children: ChildProcess[] = [];

  /**
   * Creates and builds the project.
   *
   * @param library a tarball or git URL, which replaces that of the guide's `npm install`
   * @param variables they replace the guide's `export` lines
   */
  constructor(
    page: string,
    parentFolder: string,
    library: string,
    private readonly variables: NodeJS.ProcessEnv,
  ) {
    this.#text = readFileSync(join(REPOSITORY, page), 'utf8');
    const [create = ''] = this.commands(/cli@latest new/);
    run('sh', ['-ec', `npm_config_yes=true ${create} ${NEST_NEW_FLAGS}`], parentFolder);
    this.#folder = join(parentFolder, this.commands(/^cd /).join().slice('cd '.length));
    this.shell(
      this.commands(/^npm install/).map(
        (line) => `${line.replace(/\S+\.tgz/, library)} --no-audit --prefer-offline`,
      ),
    );
    for (const { name, code } of stepsOf(page).at(-1) ?? []) {
      mkdirSync(dirname(join(this.#folder, name)), { recursive: true });
      writeFileSync(join(this.#folder, name), code, { flag: 'wx' }); // it replaces no file of the template
    }
    this.#change('src/app.module.ts', /^/, `${this.#added(/^\+import /)}\n`);
    this.#change('src/app.module.ts', /imports: \[/, `$&${this.#added(/^\+ +\w+Module,/)}`);
    this.#change('src/main.ts', /^.*app\.listen\(/m, `${this.#added(/^\+.*enableShutdownHooks/)}\n$&`);
    this.shell(['npm run build']);
  }

  /** The lines of the guide's shell blocks that match. */
  commands(pattern: RegExp): string[] {
    const blocks = [...this.#text.matchAll(/^```sh\n(.*?)^```$/gms)];
    const found = blocks.flatMap(([, block = '']) => block.split('\n')).filter((line) => pattern.test(line));
    if (found.length === 0) throw new Error(`The guide has no command like ${String(pattern)}`);
    return [...new Set(found)];
  }

  shell(lines: string[]): string {
    return run('sh', ['-ec', lines.join('\n')], this.#folder, this.variables);
  }

  async startReplica(environment: NodeJS.ProcessEnv = {}) {
    const port = await freePort();
    const env = { ...process.env, ...this.variables, PORT: `${port}`, ...environment };
    const child = spawn(process.execPath, ['dist/main.js'], { cwd: this.#folder, env });
    this.#children.push(child);
    const ended = once(child, 'close');
    let log = '';
    for (const stream of [child.stdout, child.stderr]) stream.on('data', (text) => (log += text));
    const request = async (path: string, form?: Record<string, string>) => {
      const options = form && { method: 'POST', body: new URLSearchParams(form) };
      const response = await fetch(`http://127.0.0.1:${port}${path}`, options);
      return { status: response.status, body: (await response.json()) as Record<string, unknown> };
    };
    while (!(await request('/not-a-route').catch(() => undefined))) {
      if (child.exitCode !== null) throw new Error(`The application has ended:\n${log}`);
      await sleep(200);
    }
    return {
      port,
      request,
      ended,
      lines: (pattern: RegExp) => log.split('\n').filter((line) => pattern.test(line)),
      stop: () => (child.kill('SIGTERM'), ended),
    };
  }

  killReplicas(): void {
    for (const child of this.#children.splice(0)) child.kill('SIGKILL');
  }

  /** Returns the first line of the guide that matches `pattern`, without the leading `+` of its diff. */
  #added(pattern: RegExp): string {
    const line = this.#text.split('\n').find((each) => pattern.test(each));
    if (line === undefined) throw new Error(`The guide adds no line like ${String(pattern)}`);
    return line.slice(1);
  }

  #change(name: string, from: RegExp, to: string): void {
    const code = readFileSync(join(this.#folder, name), 'utf8');
    if (!from.test(code)) throw new Error(`${name} has no ${String(from)}:\n${code}`);
    writeFileSync(join(this.#folder, name), code.replace(from, to));
  }
}
