// The warnings about steps and unfinished calls, sorted by code.

import type { Values, WarningEntries } from './entry.js';

export const STEP_WARNINGS = {
  // A call that was unfinished has ended
  CALL_FINISHED: {
    message: ({ key, outcome }: Values<'key' | 'outcome'>) => `"${key}" is finished${outcome}.`,
    fix: ({ lookUp }: Values<'lookUp'>) => `${lookUp}`,
  },
  // A call is unfinished, and a retry or a recovery will continue it
  CALL_PENDING: {
    message: ({ key, error }: Values<'key' | 'error'>) => `"${key}" is unfinished: ${error}.`,
    fix: ({ command }: Values<'command'>) => `A retry or a recovery continues it. Its state: ${command}`,
  },
  // An operator has changed the state of a call
  CALL_SETTLED: {
    message: ({ key, change, reason }: Values<'key' | 'change' | 'reason'>) =>
      `An operator has changed "${key}". ${change}. Reason: ${reason}`,
    fix: ({ lookUp }: Values<'lookUp'>) => `${lookUp}`,
  },
  // A call has crashed or lost its lock, and does not run again until an operator settles it
  CALL_STOPPED: {
    message: ({ key, label, request, cause }: Values<'key' | 'label' | 'request' | 'cause'>) =>
      `"${key}" (${label}) has crashed, lost its lock or failed with an unknown outcome. It does not run again until it is settled.${request}${cause}`,
    fix: ({ command }: Values<'command'>) =>
      `Find out what it did. Settle it, and all calls with its cause, in the dashboard, or begin with: ${command}`,
    level: 'error',
  },
  // A retry or a recovery continues a call whose earlier attempt was interrupted
  CALL_TAKEN_OVER: {
    message: ({ label, key }: Values<'label' | 'key'>) =>
      `A retry or a recovery has taken over "${key}" (${label}). An earlier attempt has crashed, lost its lease, or failed with an unknown outcome.`,
    fix: ({ command }: Values<'command'>) =>
      `If the method has an effect outside a step, and its receiver ignores the idempotency key, check for a duplicate. Its state: ${command}`,
  },
  // A call is unfinished, and needs an operator or a retry. A warning repeats this every hour
  CALL_UNFINISHED: {
    message: ({ key, method, state, why }: Values<'key' | 'method' | 'state' | 'why'>) =>
      `"${key}" of ${method} ${state}. ${why}`,
    fix: ({ command }: Values<'command'>) => `Settle it in the dashboard, or begin with: ${command}`,
    level: 'error',
  },
  // A method caught a transaction's error, whose class a rerun cannot restore
  ERROR_CLASS_UNKNOWN: {
    message: ({ label, className }: Values<'label' | 'className'>) =>
      `"${label}" went on after a transaction threw a ${className}. A rerun in another process gets a copy without that class, so instanceof would fail.`,
    fix: ({ className }: Values<'className'>) =>
      `Check its code instead, or register it in the options of the method: classes: { ${className}: { type: ${className} } }.`,
  },
  // `attempt.transaction()` would fail, because it cannot use its table
  MARKER_TABLE_UNUSABLE: {
    message: ({ why }: Values<'why'>) =>
      `attempt.transaction() would fail, and leave a payment charged but not booked. ${why}`,
    fix: 'If you do not call attempt.transaction() on this database, ignore this.',
  },
  // The recovery of a call has failed, and is tried again later
  RECOVERY_FAILED: {
    message: ({ key, label, why }: Values<'key' | 'label' | 'why'>) =>
      `The recovery of "${key}" (${label}) has failed: ${why}`,
    fix: ({ command }: Values<'command'>) => `It is tried again after a pause. Its state: ${command}`,
  },
  // The recovery of a call takes unusually long, and still holds its locks
  RECOVERY_OVERDUE: {
    message: ({ key, method, duration }: Values<'key' | 'method' | 'duration'>) =>
      `The recovery of "${key}" (${method}) has not ended after ${duration}. It goes on, with any locks that it has, and the next call gets its slot.`,
    fix: 'Give each request of the method a timeout. If it usually takes this long, raise its leaseMs.',
  },
  // An encryption key is gone, so the next call reuses the provider's first idempotency key
  REFUSAL_COUNT_UNREADABLE: {
    message:
      'The count of refusals of an ended call was encrypted with a key that is gone. The next call starts with the first provider key again.',
    fix: 'Nothing is needed if the provider has forgotten that key. Otherwise, restore the old encryption key.',
  },
  // A method caught a step's refusal, whose class a rerun cannot restore
  REFUSAL_CLASS_UNKNOWN: {
    message: ({ label, className }: Values<'label' | 'className'>) =>
      `"${label}" caught a ${className} from a step, and went on. A rerun gets that refusal again as a plain Error, so instanceof would fail.`,
    fix: ({ className }: Values<'className'>) =>
      `List the class in the options of the step: refusals: [${className}].`,
  },
  // A method threw another error after a refusal, and may have left a reservation in place
  REFUSAL_REPLACED: {
    message: ({ key }: Values<'key'>) =>
      `"${key}" has ended with another error than its refusal, and no transaction has run since. What it had reserved stays reserved.`,
    fix: 'Check that row, and release first in the catch. If this is your own error for a decline, give it the refusal as its cause.',
  },
  // A method caught a refusal and returned, so the refusal is stored as its result
  REFUSAL_RETURNED: {
    message: ({ label }: Values<'label'>) =>
      `"${label}" caught the refusal of a step, and returned. That result is stored, so this key cannot pay with another card until it expires.`,
    fix: 'Throw the refusal, and turn it into a value in the caller. If each try has its own key, or the method has paid by other means, ignore this.',
  },
  // A step's result cannot be stored, so a rerun must ask the provider or an operator
  STEP_RESULT_OMITTED: {
    message: ({ label, step, why }: Values<'label' | 'step' | 'why'>) =>
      `The result of the step "${step}" of "${label}" cannot be stored, so a rerun has to ask the provider again, or needs an operator: ${why}`,
    fix: 'Return plain data from the step, such as { id }.',
  },
  // A call with steps runs inside a call whose retry would stop after a crash
  STEPS_BEHIND_STOPPING_CALL: {
    message: ({ outer, inner }: Values<'outer' | 'inner'>) =>
      `${outer} calls ${inner}, which has steps. After a crash, ${outer} does not run again, so its retry cannot continue those steps.`,
    fix: ({ outer }: Values<'outer'>) =>
      `If ${outer} does nothing else that must not repeat, give it onCrash: 'rerun'. Under idempotentRoutes, write ` +
      "@Idempotent({ required: false, onCrash: 'rerun' }) on the route. Otherwise write onCrash: 'reject'.",
  },
  // Steps are in a store that can lose writes, so a payment could be sent twice
  STEPS_STORE_VOLATILE: {
    message: ({ store, loss }: Values<'store' | 'loss'>) =>
      `Steps are stored in ${store}. ${loss}. A payment that was sent is then neither booked nor listed, and a retry can send it again.`,
    fix:
      'Keep the records in your SQL database: forRoot({ idempotency: { store: process.env.DATABASE_URL } }). The locks can stay where they are. ' +
      'For a running system, see node_modules/nestjs-distributed-lock/docs/production/moving.md.',
  },
  // `attempt.transaction()` without `{ database }` runs on SQL, but may be meant for MongoDB
  TRANSACTION_DATABASE_AMBIGUOUS: {
    message: ({ label }: Values<'label'>) =>
      `attempt.transaction() of "${label}" defaults to SQL, but may be meant for MongoDB. A write to MongoDB is not part of it, so a rerun can repeat that write.`,
    fix: 'Name the database: attempt.transaction(name, work, { database }), with your FencedMongoDatabase, FencedDatabase or DataSource.',
  },
  // A method with steps writes outside `attempt.transaction()`, so a rerun repeats the write
  WRITE_BEFORE_STEP: {
    message: ({ label, table }: Values<'label' | 'table'>) =>
      `"${label}" writes to ${table} outside its steps and attempt.transaction(). After a crash or an error, the rerun repeats the write.`,
    fix: 'Write inside attempt.transaction(name, (manager) => …), which commits once.',
  },
} satisfies WarningEntries;
