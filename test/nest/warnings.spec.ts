import { Injectable, type OnModuleInit } from '@nestjs/common';
import { Test } from '@nestjs/testing';
import {
  DistributedLockModule,
  LockEvents,
  LockService,
  type ApplicationEvent,
} from 'nestjs-distributed-lock';

@Injectable()
class Alerts implements OnModuleInit {
  readonly warnings: ApplicationEvent[] = [];

  constructor(private readonly events: LockEvents) {}

  onModuleInit() {
    this.events.subscribe((event) => event.type === 'warning' && this.warnings.push(event));
  }
}

async function boot(options: object) {
  const lines: string[] = [];
  const note = (line: string) => void lines.push(line);
  const app = await Test.createTestingModule({
    imports: [DistributedLockModule.forRoot({ store: 'memory:', ...options })],
    providers: [Alerts],
  })
    .setLogger({ log: () => undefined, warn: note, error: note })
    .compile();
  await app.init();
  return { app, lines, events: app.get(Alerts).warnings, locks: app.get(LockService) };
}

describe('a warning', () => {
  let processWarnings: jest.SpyInstance;
  beforeEach(() => void (processWarnings = jest.spyOn(process, 'emitWarning').mockImplementation()));
  afterEach(() => jest.restoreAllMocks());

  it('from before the first application reaches its logger', async () => {
    const early = new LockService({ stores: {}, defaults: { early: 1 } as object });
    const { app, lines } = await boot({});
    await Promise.all([app.close(), early.close()]);

    expect(lines).toEqual([expect.stringMatching(/^\[OPTION_UNKNOWN\] .*"early"/)]);
  });

  it('of the boot reaches the logger, a later subscriber, and the process under its released code', async () => {
    const { app, lines, events } = await boot({ namespce: 'billing' });
    await app.close();

    const message = 'DistributedLockModule: the option "namespce" is unknown and has no effect.';
    const fix = 'Did you mean "namespace"?';
    expect(lines).toEqual([`[OPTION_UNKNOWN] ${message} ${fix}`]);
    expect(events).toEqual([
      expect.objectContaining({ code: 'OPTION_UNKNOWN', level: 'warn', message, fix }),
    ]);
    expect(processWarnings.mock.calls).toEqual([
      [`${message} ${fix}`, expect.objectContaining({ type: 'LockOptions', code: 'LOCK_CONFIG_INVALID' })],
    ]);
  });

  it('of a running application is logged once, escaped, and not sent to a closed application', async () => {
    const closed = await boot({});
    await closed.app.close();
    const { app, lines, events, locks } = await boot({});
    for (const key of ['a', 'b']) await locks.withLock(key, { 'wait\nMs': 1 } as object, () => undefined);
    await app.close();

    expect(lines).toEqual([expect.stringContaining('"wait\\u000aMs"')]);
    expect(events).toHaveLength(1);
    expect(closed.events).toEqual([]);
  });
});
