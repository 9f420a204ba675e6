import type { ExecutionContext, Type } from '@nestjs/common';
import { LockEvents } from 'nestjs-distributed-lock';

import { Opened } from '../../support/opened.js';
import { type Adapter, type AppParts, HttpApp, type Sent } from '../idempotent/http-adapters.js';

export const OF_ANN = { key: 'k', headers: { 'x-user': 'ann' } };

function authenticate(context: ExecutionContext): boolean {
  const request = context.switchToHttp().getRequest();
  if (request.headers['x-user']) request.user = { id: request.headers['x-user'] };
  return true;
}

/** Starts applications whose user comes in the header `x-user`, and closes them after each test. */
export class Applications {
  readonly opened = new Opened();
  #warnings: { code: string; message: string }[] = [];

  constructor(private readonly adapter: Adapter) {}

  async start(controllers: readonly Type[], parts: Partial<AppParts> = {}): Promise<HttpApp> {
    const warnings = (this.#warnings = [] as { code: string; message: string }[]);
    const app = await HttpApp.start(this.adapter, {
      options: { idempotentRoutes: true },
      ...parts,
      controllers,
      configure(nest) {
        nest.useGlobalGuards({ canActivate: authenticate });
        nest.get(LockEvents).subscribe((event) => void (event.type === 'warning' && warnings.push(event)));
        parts.configure?.(nest);
      },
    });
    this.opened.atEnd(() => app.close());
    return app;
  }

  /** The codes of all warnings since the latest start. */
  get codes(): string[] {
    return this.#warnings.map(({ code }) => code);
  }

  /** The methods that the warnings with this code have named, since the latest start. */
  warned(code: string): string[] {
    return this.#warnings
      .filter((one) => one.code === code)
      .flatMap(({ message }) => message.match(/\w+\.\w+/g) ?? []);
  }
}

/** How often a request and its retry run the handler. Both must succeed. */
export async function runsOf(app: HttpApp, path: string, sent: Sent = OF_ANN): Promise<number> {
  const before = app.calls.count;
  expect(await app.twice(path, sent)).toMatchObject([{ status: 201 }, { status: 201 }]);
  return app.calls.count - before;
}
