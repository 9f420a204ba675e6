// The `if`s that no test needs to find, each with the reason why no user would miss it. `npm run test:ifs` skips them.

/** By file, and then by the start of the statement, written on one line. That must match exactly one `if` of the file. */
export type AcceptedShortcuts = Readonly<Record<string, Readonly<Record<string, string>>>>;

export const ACCEPTED_SHORTCUTS: AcceptedShortcuts = {
  'typeorm/guard/fence/commit-fences.ts': {
    'if (!requesting && transaction.fences.unpinned.length === 0)':
      'It saves three promises. With no fence to pin, they send nothing.',
  },
  'typeorm/guard/reads/read-tracker.ts': {
    'if (metadata.childEntityMetadatas.length === 0)':
      'It saves the search for a subclass of an entity that has none.',
    'if (reads.all.length === 0)': 'It saves the filtering of empty lists.',
  },
  'typeorm/guard/reads/row-queries.ts': {
    'if (builder.expressionMap.joinAttributes.length === 0)':
      'It saves a promise. A query without a join has no foreign key to restore.',
    'if (subscribers.length === this.#subscriberCount)':
      'It saves a scan of the same subscribers, with the same result.',
  },
  'typeorm/guard/writes/entity-subscriber.ts': {
    'if (found) return found': 'It is a cache of the guards of an entity.',
  },
  'typeorm/guard/writes/statement-check.ts': {
    'if (facts) return facts': 'It is a cache of what the text of a statement shows.',
  },
};
