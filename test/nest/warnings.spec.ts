import { Injectable, type OnModuleInit, type Provider } from '@nestjs/common';
import { Test } from '@nestjs/testing';
import {
  DistributedLockModule,
  LockEvents,
  lockKey,
  LockService,
  memoryStore,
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

/** Provokes `KEY_WRITTEN_BY_HAND`. */
async function lockByHand(locks: LockService, prefix: string, id = 'a:b') {
  await locks.withLock(lockKey(`${prefix}:<id>`)({ id }), () => undefined);
  await locks.withLock(`${prefix}:${id}`, () => undefined);
}

async function boot(providers: Provider[] = []) {
  const lines: string[] = [];
  const note = (line: string) => void lines.push(line);
  const app = await Test.createTestingModule({
    imports: [DistributedLockModule.forRoot({ store: 'memory:' })],
    providers: [Alerts, ...providers],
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
    const early = new LockService({ stores: { default: memoryStore() } });
    await lockByHand(early, 'early');
    const { app, lines } = await boot();
    await Promise.all([app.close(), early.close()]);

    expect(lines).toEqual([expect.stringMatching(/^\[KEY_WRITTEN_BY_HAND\] .*"early:a:b"/)]);
  });

  it('of the boot reaches the logger and a later subscriber, but not the process', async () => {
    const useFactory = (locks: LockService) => lockByHand(locks, 'boot');
    const { app, lines, events } = await boot([{ provide: 'seed', inject: [LockService], useFactory }]);
    await app.close();

    expect(events).toEqual([expect.objectContaining({ code: 'KEY_WRITTEN_BY_HAND', level: 'warn' })]);
    const [{ message, fix }] = events as [ApplicationEvent & { message: string; fix: string }];
    expect(lines).toEqual([`[KEY_WRITTEN_BY_HAND] ${message} ${fix}`]);
    expect(processWarnings).not.toHaveBeenCalled();
  });

  it('of a running application is logged once, escaped, and not sent to a closed application', async () => {
    const closed = await boot();
    await closed.app.close();
    const { app, lines, events, locks } = await boot();
    for (let i = 0; i < 2; i += 1) await lockByHand(locks, 'late', 'a:\u2028b');
    await app.close();

    expect(lines).toEqual([expect.stringContaining('"late:a:\\u2028b"')]);
    expect(events).toHaveLength(1);
    expect(closed.events).toEqual([]);
  });
});
