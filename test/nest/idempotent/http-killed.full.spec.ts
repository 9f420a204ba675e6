import { spawn, type ChildProcess } from 'node:child_process';
import { once } from 'node:events';
import { join } from 'node:path';

import { createIdempotencyTable } from 'nestjs-distributed-lock/typeorm';

import { until } from '../../support/eventually.js';
import { databases, type TestDatabase } from '../../support/databases.js';
import type { KilledAppNews } from './http-killed-process.js';

/** An application in a process of its own. */
class AppProcess {
  readonly news: KilledAppNews[] = [];
  readonly #child: ChildProcess;

  constructor(place: string, ...stops: 'stops'[]) {
    const runner = join(__dirname, '../../support/processes/run-typescript.mjs');
    const args = [runner, join(__dirname, 'http-killed-process.ts'), place, ...stops];
    this.#child = spawn(process.execPath, args, { stdio: ['ignore', 'inherit', 'inherit', 'ipc'] });
    this.#child.on('message', (news: KilledAppNews) => this.news.push(news));
  }

  async post(path: string): Promise<{ status: number; replayed: string | null; text: string }> {
    await until('the application listens', () => this.#port !== undefined);
    const url = `http://127.0.0.1:${this.#port}/${path}`;
    const response = await fetch(url, { method: 'POST', headers: { 'Idempotency-Key': 'k1' } });
    const replayed = response.headers.get('idempotent-replayed');
    return { status: response.status, replayed, text: await response.text() };
  }

  pathsOf(type: 'ran' | 'stopped'): readonly string[] {
    return this.news.flatMap((news) => (news.type === type ? [news.path] : [])).sort();
  }

  get pid(): number | undefined {
    return this.#child.pid;
  }

  async kill(): Promise<void> {
    const ended = once(this.#child, 'exit');
    this.#child.kill('SIGKILL');
    await ended;
  }

  get #port(): number | undefined {
    return this.news.flatMap((news) => (news.type === 'listening' ? [news.port] : []))[0];
  }
}

const PATHS = ['entity', 'file', 'plain', 'stored'];

describe('a process that was killed between the work and its response', () => {
  let records: TestDatabase;
  let killed: AppProcess;
  let next: AppProcess;

  beforeAll(async () => {
    records = await databases.sqlite.start();
    const source = await records.source().initialize();
    await createIdempotencyTable(source);
    await source.destroy();
    killed = new AppProcess(records.place, 'stops');
    next = new AppProcess(records.place);
    const lost = PATHS.map((path) => expect(killed.post(path)).rejects.toThrow('fetch failed'));
    await until('all of them stopped', () => killed.pathsOf('stopped').length === PATHS.length);
    await killed.kill();
    await Promise.all(lost);
  });
  afterAll(async () => {
    await next.kill();
    await records.stop();
  });

  it.each([
    ['plain', 'is made of what the handler returned', (pid: number) => `{"by":${pid}}`],
    ['file', 'is the file that was read', (pid: number) => `file of ${pid}`],
    ['stored', 'is the one that was about to go out', (pid: number) => `{"id":${pid}}`],
  ])('has completed the work: the response to a retry (%s) %s', async (path, _what, text) => {
    expect(await next.post(path)).toEqual({ status: 201, replayed: 'true', text: text(killed.pid ?? 0) });
  });

  it('has completed the work, and an instance that no serializer has seen is not replayed', async () => {
    const { status, text } = await next.post('entity');
    expect({ status, ...(JSON.parse(text) as object) }).toMatchObject({
      status: 500,
      code: 'IDEMPOTENCY_RESULT_OMITTED',
      outcome: 'committed',
    });
  });

  it('runs nothing again', () => {
    expect(killed.pathsOf('ran')).toEqual(PATHS.map((path) => `/${path}`));
    expect(next.pathsOf('ran')).toEqual([]);
  });
});
