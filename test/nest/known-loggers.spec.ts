// A rejected job goes back only if its processor's logger is known. src/module/shutdown/rejected-jobs.spec.ts has the other cases.
import { Logger, PinoLogger } from 'nestjs-pino';
import { pinoHttp } from 'pino-http';

import { onlyLogs } from '../../libs/distributed-lock/test/job-internals.js';

describe('the loggers of pino', () => {
  const { logger } = pinoHttp({}, { write: () => undefined });
  const ofNest = new PinoLogger({ pinoHttp: { logger } });

  it.each([
    ['a logger', logger],
    ['a child', logger.child({ queue: 'deposits' })],
    ['the PinoLogger of nestjs-pino', ofNest],
    ['the Logger of nestjs-pino', new Logger(ofNest, {})],
  ])('only log: %s', (_, object) => {
    expect([onlyLogs(object, 'warn'), onlyLogs(object, 'save')]).toEqual([true, false]);
  });

  it.each([
    ['a subclass', new (class Audit extends PinoLogger {})({ pinoHttp: { logger } })],
    ['a service around one', { logger: ofNest, warn: () => undefined }],
  ])('are told from %s', (_, object) => {
    expect(onlyLogs(object, 'warn')).toBe(false);
  });
});
