// The `if`s that no test needs to find, each with the reason why no user would miss it. `npm run test:ifs` skips them.

/**
 * By file, and then by the start of the statement, written on one line. That must match exactly one `if` of the file. If two are equal,
 * add the code that follows.
 */
export type AcceptedShortcuts = Readonly<Record<string, Readonly<Record<string, string>>>>;

export const ACCEPTED_SHORTCUTS: AcceptedShortcuts = {
  'checks/stale-updates.ts': {
    'if (watched.has(dataSource))':
      'It saves a second wrapper of a DataSource. That would find the methods of each builder wrapped, and leave them.',
    'if (notes.length === 0)': 'It saves searches in the SQL. There is no note to drop.',
  },
  'locks/second-keys.ts': {
    'if (stored.length === 0 && !rendered)': 'It saves a set and some arrays. The list would be empty too.',
    'if (requests.every(':
      'It saves two maps. The requests have distinct keys, so they would come back in the same order.',
    'if (leases.length === 0)': 'It saves a search in an empty list.',
  },
  'idempotency/attempts/decline-notes.ts': {
    'if (!procedure.declineError || local.waitingSinceMs === undefined)':
      'It saves one read. Only a procedure with that error leaves a note, and no note counts for a call that has not waited.',
  },
  'idempotency/attempts/scheduled-calls.ts': {
    "if (event.type === 'claimed')":
      'A call counts as open from its start. This adds it again after a duplicate in the same tick has failed, which matters only if a release before 0.8 then ends it.',
  },
  'idempotency/claims/claiming.ts': {
    "if (first.kind === 'claimed' || first.kind === 'done')":
      'It saves a promise. The loop returns the same response.',
  },
  'idempotency/claims/owned-record.ts': {
    'if (!limit.isFull) return limit.run':
      'It saves an AbortController and a timer, which only a queued command needs.',
    'if (!confirmed) return undefined': 'It saves a timer and a promise. There is nothing to wait for.',
  },
  'idempotency/claims/record-matching.ts': {
    'if (!checksReplays && !call.options.equivalentFingerprints)':
      'It saves a promise, and one read before a reused key is rejected.',
  },
  'idempotency/recovery/sweeps.ts': {
    'if (lifecycle.closing.aborted) return; const untrack':
      'It saves reads during a shutdown. The recovery checks again before it starts.',
    'if (this.#isStopped) return;':
      'A stopped sweep sends nothing, and its timer does not keep the process alive. This only saves that timer.',
  },
  'idempotency/steps/caught-errors.ts': {
    'if (run.replayedErrors.size === 0 && run.refused.size === 0)': 'It saves a search in empty lists.',
  },
  'idempotency/steps/enclosing-attempt.ts': {
    'if (requesting.size === 0)':
      'It saves a scan of the async context, after which the list would be empty too.',
  },
  'idempotency/steps/path-check.ts': {
    'if (!this.#gates.has(run) && this.#isCaughtUp(run))': 'It saves a gate that would open at once.',
  },
  'idempotency/steps/steps.ts': {
    'if (!hasOpenTransaction) return': 'It saves a turn of the event loop.',
    'if (refused.size === 0) return': 'It saves an equal copy of the steps.',
  },
  'nest/idempotent/call-origin.ts': {
    'if (identity.isUnkeyed)':
      'It saves the digests of an origin. The record has a random key, so no other call meets its result.',
    "if (typeof type !== 'function')":
      'It narrows a type. A call without its object was rejected before, and an instance has a constructor.',
  },
  'nest/framework/golevelup-rabbitmq.ts': {
    'if (connections.length === 0)':
      'It saves a search in all providers. Without a connection, no handler is registered.',
  },
  'nest/idempotent/implied-key.ts': {
    'if (numbers.length === 0)':
      'It saves rendering the lock keys. Without a number there is no amount either.',
  },
  'nest/requests/logins.ts': {
    'if (id !== undefined && tenant !== undefined)':
      'It saves the search in the credentials. The first user and tenant stay, and a known user has no secrets.',
    'if (id !== undefined && !CREDENTIAL_NAMES':
      'It saves parsing a JWT whose text names no tenant. The user is known, so nothing else in it counts.',
  },
  'nest/requests/named-values.ts': {
    'if (value === undefined)': 'It saves the look-up of a name. The visit ignores that value too.',
  },
  'module/shutdown/only-callees.ts': {
    'if (!body)':
      'It narrows a type. Without a body the search throws, which its caller also takes for no proof.',
  },
  'module/shutdown/queue-workers.ts': {
    'if (this.#pauses.has(worker) || !worker.processFn)':
      'It saves further wrappers of a worker. The innermost one decides how a job is treated, and a missing method gets none.',
    'if (this.#stops.has(connection))':
      'It saves a second wrapper for a connection that two providers list. Each message would be tracked twice, for the same time.',
  },
  'module/shutdown/shutdown-hooks.ts': {
    "if (typeof provider[name] !== 'function')":
      'It saves the inspection of each provider without that hook. Only a method gets a wrapper.',
  },
  'sql/connections/several-servers.ts': {
    "if (database.dialect === 'sqlite')":
      'It saves a statement that would fail on SQLite, which also gives false.',
  },
  'stores/redis/server/sentinel-connection.ts': {
    'if (!subscriber)':
      "It narrows a type. The store's own client is an ioredis client, which can be duplicated.",
  },
  'typeorm/guard/fence/commit-fences.ts': {
    'if (!requesting && transaction.fences.unpinned.length === 0)':
      'It saves three promises. With no fence to pin, they send nothing.',
  },
  'typeorm/guard/old-reads/row-versions.ts': {
    'if (contextLeases().length === 0)':
      'It saves a map and an async context. Without a lock, no version is selected.',
    'if (sources.length === 0)': 'It saves a promise. Without a source, no column is added.',
  },
  'typeorm/guard/reads/read-tracker.ts': {
    'if (metadata.childEntityMetadatas.length === 0)':
      'It saves the search for a subclass of an entity that has none.',
    'if (latest.sent === sent':
      'It saves memory. The rows of one query share one record of when, and under which locks, they were read.',
    'if (reads.all.length === 0)': 'It saves the filtering of empty lists.',
  },
  'typeorm/guard/reads/row-queries.ts': {
    'if (builder.expressionMap.joinAttributes.length === 0)':
      'It saves a promise. A query without a join has no foreign key to restore.',
    'if (subscribers.length === this.#subscriberCount)':
      'It saves a scan of the same subscribers, with the same result.',
  },
  'typeorm/guard/reads/snapshots.ts': {
    'if (foreignKey.every(([, name]) => raw[name] === null))': 'It saves replacing null with null.',
  },
  'typeorm/guard/transactions/idempotent-writes.ts': {
    'if (!this.transactions.hasContext && !statement.connection.lastIdempotent)':
      'It saves checks that find nothing without an idempotent call.',
  },
  'typeorm/guard/transactions/pool-waits.ts': {
    'if (!this.transactions.hasContext)': 'It saves a search that finds no transaction without a context.',
  },
  'typeorm/guard/transactions/postgres-responses.ts': {
    'if (connection.isObserved || !connection.transaction)':
      'It saves a promise for each statement. A client is intercepted only once, and that does nothing outside a transaction.',
  },
  'typeorm/guard/transactions/rollback-hooks.ts': {
    'if (!transaction?.rejection)': 'It saves an async context, which is read only after a rejection.',
  },
  'typeorm/guard/transactions/transaction-leases.ts': {
    'if (tracked === leases || transaction.leases.size':
      "It saves a scan of the transaction's locks for each statement. They are tracked already.",
  },
  'typeorm/guard/transactions/transactions.ts': {
    "if (typeof given !== 'object') continue": 'It saves look-ups that find nothing in a primitive value.',
    'if (connection.transaction) return; const level':
      'It keeps a known isolation level after a `COMMIT; BEGIN` that had nothing to commit. The guard would ask the server for it.',
    "if (!transaction) return; transaction.recordStage = 'open'":
      'It narrows a type. The caller has just begun this transaction, and the boot reports a guard that misses BEGIN.',
  },
  'typeorm/guard/transactions/unawaited-inserts.ts': {
    'if (!origin || origin.runner === statement.runner)':
      'It saves checks that delay only a statement beside the transaction of its call.',
  },
  'typeorm/guard/transactions/waiting-writes.ts': {
    "if (leases.length === 0 || dialect === 'sqlite'":
      'It saves a search in the SQL. A write without a lock or in observing mode has no guard of a held lock, and SQLite cancels nothing.',
  },
  'typeorm/guard/writes/entity-subscriber.ts': {
    'if (found) return found': 'It is a cache of the guards of an entity.',
  },
  'typeorm/guard/writes/existing-rows.ts': {
    'if (unlocked.size === 0)':
      'It saves a query runner, which would send nothing for an empty list of keys.',
    'if (existing.size === 0)': 'It saves an equal copy of the rows.',
  },
  'typeorm/guard/writes/statement-check.ts': {
    'if (facts) return facts': 'It is a cache of what the text of a statement shows.',
  },
  'typeorm/guard/writes/unchanged-rows.ts': {
    'if (!stored) return': 'It saves a comparison that finds no version without a stored row.',
  },
  'typeorm/guard/writes/write-access.ts': {
    'if (!guessed) return tokens': 'It saves a search that finds no version without an id.',
  },
  'typeorm/guard/writes/saves-without-update.ts': {
    'if (!readings.comparesEarlyReads || isUnfenced()) return undefined':
      'It saves a walk through the cascades, and a read of their rows. In `unfenced()` no row has a token, and `readBeforeLock` decides without that read.',
  },
};
