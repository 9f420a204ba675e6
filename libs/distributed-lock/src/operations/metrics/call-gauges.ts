// Defines the gauges of unfinished calls, which end the list of signals.ts. It may import only types, for the same reason.

import type { Signal } from './signal-shape.js';

export const CALL_GAUGES: readonly Signal[] = [
  {
    name: 'idempotency.unfinished_calls',
    kind: 'gauge',
    labels: ['store'],
    help:
      'Crashed calls that wait for an operator, and calls with steps that have been unfinished for longer than ' +
      'idempotency.defaults.leaseMs, 30 seconds by default. To list them, run "npx nestjs-distributed-lock calls". Each replica reports the number for the whole ' +
      'application, so aggregate with max.',
    joined: 'max',
    now: async ({ overdueCalls }) =>
      (await overdueCalls()).flatMap(({ store, calls }) =>
        calls ? { value: calls.count, labels: { store } } : [],
      ),
  },
  {
    name: 'idempotency.oldest_unfinished_call',
    kind: 'gauge',
    unit: 's',
    labels: ['store'],
    help:
      'The age of the oldest call that idempotency_unfinished_calls counts, or 0. Alert on it, because a payment that ' +
      'waits for an operator shows here.',
    joined: 'max',
    now: async ({ overdueCalls }) =>
      (await overdueCalls()).flatMap(({ store, calls }) =>
        calls ? { value: calls.oldestMs / 1_000, labels: { store } } : [],
      ),
  },
  {
    name: 'idempotency.last_scan_timestamp',
    kind: 'gauge',
    unit: 's',
    labels: ['store'],
    help:
      'Only on Redis: when the last complete scan for stopped calls began. idempotency_unfinished_calls has a call that only an older ' +
      'release has met, or whose entry in the index was lost, only if it had stopped by then.',
    joined: 'max',
    now: async ({ overdueCalls }) =>
      (await overdueCalls()).flatMap(({ store, calls }) =>
        calls?.scannedAt ? { value: Date.parse(calls.scannedAt) / 1_000, labels: { store } } : [],
      ),
  },
  {
    name: 'idempotency.search_incomplete',
    kind: 'gauge',
    labels: ['store'],
    help:
      '1 while idempotency_unfinished_calls may lack stopped calls, because the search for them has failed, has not ended yet, or ' +
      'is older than 30 seconds. Otherwise 0.',
    joined: 'max',
    now: async ({ overdueCalls }) =>
      (await overdueCalls()).map(({ store, isComplete }) => ({
        value: Number(!isComplete),
        labels: { store },
      })),
  },
];
