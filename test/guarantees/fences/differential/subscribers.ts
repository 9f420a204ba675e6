// The application's own TypeORM subscribers in generated programs. comparison.ts installs one for a run.
import type { EntityManager, EntitySubscriberInterface } from 'typeorm';

import { Invoice } from '../../../support/invoices.js';
import { Note } from './calls.js';
import type { Program } from './programs.js';
import { describeError, describeResult, position } from './run-program.js';

/** @param seen receives what the subscriber reads */
export function subscriberOf(
  kind: NonNullable<Program['subscriber']>,
  seen: Promise<string>[],
): EntitySubscriberInterface {
  const listenTo = () => Invoice;
  const read = (manager: EntityManager) =>
    void seen.push(manager.query('SELECT count(*) AS n FROM invoice').then(describeResult, describeError));
  switch (kind) {
    case 'audit': {
      let entries = 0;
      const audit = ({ manager }: { manager: EntityManager }) =>
        manager.insert(Note, { id: `audit ${++entries}` });
      return {
        listenTo,
        afterInsert: audit,
        afterUpdate: audit,
        afterRemove: audit,
        beforeSoftRemove: audit,
      };
    }
    case 'veto':
      return {
        listenTo,
        async beforeUpdate() {
          await Promise.resolve();
          if ((position.getStore()?.call ?? 0) % 3 === 0) throw new TypeError('The subscriber objects.');
        },
      };
    case 'unawaited read': {
      // As an event emitter does: the listener starts at once, and nothing waits for it.
      const emit = ({ manager }: { manager: EntityManager }) => read(manager);
      return { listenTo, afterInsert: emit, afterUpdate: emit };
    }
    case 'query hooks':
      return {
        beforeQuery: () => Promise.resolve(),
        // The statement that this waits for needs the same query runner.
        afterQuery: ({ query, queryRunner, success }) =>
          success && /^UPDATE note/.test(query)
            ? queryRunner.query('SELECT 1').catch(describeError)
            : undefined,
      };
  }
}
