// test/guarantees/idempotency/messages/busy-locks.matrix.spec.ts puts such jobs back into real queues.
import { runInThisContext } from 'node:vm';

import { ConsoleLogger, Logger } from '@nestjs/common';

import { ShuttingDownError } from '../../core/index.js';
import { Idempotent, Locked } from '../../nest/index.js';
import { hasRunNothing } from './rejected-jobs.js';

const REJECTION = new ShuttingDownError('The process is shutting down.').withOutcome('not-started');

/** Stands for any wrapper, which may have had an effect before it calls the method. */
const Audited: MethodDecorator = (_, __, descriptor: PropertyDescriptor) => {
  const method = descriptor.value;
  descriptor.value = function (...args: unknown[]) {
    return method.apply(this, args);
  };
};

/** @param decorators from the top down */
function classWith(...decorators: (MethodDecorator | ClassDecorator)[]) {
  class Deposits {
    async process(_id: string) {}
  }
  const { prototype } = Deposits;
  const plain = Object.getOwnPropertyDescriptor(prototype, 'process');
  const decorated = Reflect.decorate(decorators as MethodDecorator[], prototype, 'process', plain);
  Object.defineProperty(prototype, 'process', decorated);
  return Deposits;
}

const goesBack = (host: object) => hasRunNothing({ host, method: 'process' }, REJECTION);
const locked = () => Locked('account:<0>');

describe('a job that a shutdown has rejected', () => {
  it.each([
    ['@Locked', [locked()]],
    ['@Idempotent', [Idempotent()]],
    ['@Locked above a foreign decorator', [locked(), Audited]],
    ['@Locked and an optional key', [locked(), Idempotent({ required: false })]],
  ])('has run nothing if its processor has %s', (_, decorators) => {
    const Deposits = classWith(...decorators);
    expect([new Deposits(), new (class extends Deposits {})()].map(goesBack)).toEqual([true, true]);
  });

  it.each([
    ['no decorator', []],
    ['a foreign decorator above @Locked', [Audited, locked()]],
    ['a foreign decorator above @Idempotent', [Audited, Idempotent()]],
    ['a foreign decorator between two of ours', [Idempotent(), Audited, locked()]],
    ['only an optional key', [Idempotent({ required: false })]],
  ])('may have had an effect if its processor has %s', (_, decorators) => {
    expect(goesBack(new (classWith(...decorators))())).toBe(false);
  });
});

describe('a rejected job whose processor calls a service', () => {
  /** The processor is compiled from text, so that no coverage counter gets into its source. */
  function processorWith(body: string, logger: object = new Logger('Jobs')): object {
    const Jobs = runInThisContext(`(class {
      async process(job) { ${body} }
      async handle(job) { await this.accounts.process(job.data.id); }
      async charge() { await fetch('/charges'); }
    })`);
    return Object.assign(new Jobs(), { logger, accounts: new (classWith(locked()))() });
  }
  const CALL = 'this.accounts.process(job.data.id)';

  it.each([
    `await ${CALL};`,
    `console.log(job.id); await ${CALL};`,
    `this.logger.log(\`Job \${job.id}\`); const result = await ${CALL}; return { result };`,
    `if (!job.data.id) throw new Error('No id.'); return ${CALL};`,
    `if (job.name === 'a') return ${CALL}; await this.handle(job);`,
    `if (job.name === 'a') { return ${CALL}; } await this.handle(job);`,
    `if (job.name === 'a') await ${CALL}; else await this.handle(job);`,
    `switch (job.name) { case 'a': await ${CALL}; break; case 'b': { return this.handle(job); } default: return; }`,
  ])('has run nothing: %s', (body) => {
    expect(goesBack(processorWith(body))).toBe(true);
  });

  it.each([
    `await this.charge(); await ${CALL};`,
    `void this.charge(); await ${CALL};`,
    `await Promise.all([${CALL}, this.charge()]);`,
    `await ${CALL}; await ${CALL};`,
    `await this.accounts.process(await ${CALL});`,
    `for (const id of job.data.ids) await ${CALL};`,
    `try { await ${CALL}; } finally { console.log(job.id); }`,
    `this.count += 1; await ${CALL};`,
    `new Charge(); await ${CALL};`,
    `${CALL}; await this.pending;`,
    `if (job.name === 'a') await ${CALL}; await ${CALL};`,
    `if (job.name === 'a') return this.charge(); await ${CALL};`,
    `switch (job.name) { case 'a': await ${CALL}; case 'b': await ${CALL}; }`,
    `switch (job.name) { case 'a': await ${CALL}; break; } await ${CALL};`,
    `await this.process(job);`,
    `await gateway.handle(job);`,
    `logger.log(job.id); await ${CALL};`,
    `const console = this.audit; console.log(job.id); await ${CALL};`,
  ])('may have had an effect: %s', (body) => {
    expect(goesBack(processorWith(body))).toBe(false);
  });

  describe('after a call of this.logger', () => {
    const BODY = `await this.logger.log(job.id); await ${CALL};`;
    const log = () => undefined;
    class Audit extends Logger {
      override log = log;
    }
    class AuditRows extends ConsoleLogger {
      protected override printMessages() {}
    }

    it.each([
      ['a ConsoleLogger', new ConsoleLogger()],
      ['the console', console],
    ])('has run nothing if that is %s', (_, logger) => {
      expect(goesBack(processorWith(BODY, logger))).toBe(true);
    });

    it.each([
      ['a service of the application', { log }],
      ['a subclass of Logger', new Audit()],
      ['a subclass of ConsoleLogger', new AuditRows()],
      ['a Logger with a replaced method', Object.assign(new Logger(), { log })],
    ])('may have had an effect if that is %s', (_, logger) => {
      expect(goesBack(processorWith(BODY, logger))).toBe(false);
    });
  });
});
