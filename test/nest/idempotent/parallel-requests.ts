import { spawn, type ChildProcess } from 'node:child_process';
import { once } from 'node:events';
import { join } from 'node:path';

import type { RecordPlace } from '../../support/stores.js';
import type { AppNews } from './http-app-process.js';

const REQUESTS = 50;
const KEYS = 4;

/** An application in a process of its own. */
class AppProcess {
  readonly ran: string[] = [];
  #port = 0;
  readonly #child: ChildProcess;
  readonly #listening: Promise<void>;

  constructor(place: string) {
    const runner = join(__dirname, '../../support/processes/run-typescript.mjs');
    const args = [runner, join(__dirname, 'http-app-process.ts'), place];
    this.#child = spawn(process.execPath, args, { stdio: ['ignore', 'inherit', 'inherit', 'ipc'] });
    this.#listening = new Promise((resolve, reject) => {
      this.#child.once('exit', (code) => reject(new Error(`the application ended with ${String(code)}`)));
      this.#child.on('message', (news: AppNews) => {
        if (news.type === 'ran') return this.ran.push(news.id);
        if (news.type === 'pong') return;
        this.#port = news.port;
        return resolve();
      });
    });
  }

  async post(path: string, key: string): Promise<TestResponse> {
    await this.#listening;
    const url = `http://127.0.0.1:${this.#port}/payments/${path}`;
    const response = await fetch(url, { method: 'POST', headers: { 'Idempotency-Key': key } });
    const { status, headers } = response;
    const replayed = headers.get('idempotent-replayed') === 'true';
    return { status, text: await response.text(), replayed, retryAfter: headers.get('retry-after') };
  }

  /** Resolves when all its earlier reports have arrived here. HTTP responses may overtake them. */
  async allReported(): Promise<void> {
    const received = new Promise<void>((resolve) => {
      const listen = (news: AppNews): void => {
        if (news.type !== 'pong') return;
        this.#child.off('message', listen);
        resolve();
      };
      this.#child.on('message', listen);
    });
    this.#child.send('ping');
    await received;
  }

  async stop(): Promise<void> {
    if (this.#child.exitCode !== null) return;
    const ended = once(this.#child, 'exit');
    this.#child.disconnect();
    await ended;
  }
}

interface TestResponse {
  readonly status: number;
  readonly text: string;
  readonly replayed: boolean;
  readonly retryAfter: string | null;
}

/** Two applications on one store, in processes of their own, and 50 requests with one key at once. */
export function parallelRequestsGetOneResponse(start: () => Promise<RecordPlace>): void {
  let place: RecordPlace;
  let apps: AppProcess[] = [];

  beforeAll(async () => {
    place = await start();
    apps = [1, 2].map(() => new AppProcess(place.place as string));
    await Promise.all(apps.map((app) => app.post('bare/warm', 'warm')));
  });

  afterAll(async () => {
    await Promise.all(apps.map((app) => app.stop()));
    await place.stop();
  });

  const storm = async (path: string): Promise<TestResponse[]> => {
    const requests = Array.from({ length: REQUESTS }, (_, turn) =>
      (apps[turn % 2] as AppProcess).post(path, `key of ${path}`),
    );
    const responses = await Promise.all(requests);
    await Promise.all(apps.map((app) => app.allReported()));
    return responses;
  };
  const runsOf = (id: string): number => apps.flatMap(({ ran }) => ran).filter((ran) => ran === id).length;

  it('would run as often as they are sent, without @Idempotent', async () => {
    await storm('bare/0');
    expect(runsOf('0')).toBe(REQUESTS);
  });

  it.each(Array.from({ length: KEYS }, (_, nr) => `w${nr}`))(
    'run once, and give 49 equal replays when they wait (%s)',
    async (id) => {
      const responses = await storm(`wait/${id}`);
      expect(runsOf(id)).toBe(1);
      expect(new Set(responses.map(({ status, text }) => `${status} ${text}`)).size).toBe(1);
      expect(responses[0]?.status).toBe(201);
      expect(responses.filter(({ replayed }) => replayed)).toHaveLength(REQUESTS - 1);
    },
  );

  it.each(Array.from({ length: KEYS }, (_, nr) => `r${nr}`))(
    'run once, and give equal replays or 409 with Retry-After, and nothing else (%s)',
    async (id) => {
      const responses = await storm(`reject/${id}`);
      expect(runsOf(id)).toBe(1);
      const done = responses.filter(({ status }) => status === 201);
      const rejected = responses.filter(
        ({ status, retryAfter }) => status === 409 && Number(retryAfter) >= 1,
      );
      expect(done.length + rejected.length).toBe(REQUESTS);
      expect(new Set(done.map(({ text }) => text)).size).toBe(1);
      expect(done.filter(({ replayed }) => !replayed)).toHaveLength(1);
    },
  );
}
