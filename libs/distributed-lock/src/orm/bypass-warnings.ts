// Decides which statements beside a transaction of a `FencedDatabase` get a warning. `BypassWatch` reports them.

import { warn, WarnOnce } from '../core/index.js';
import type { BypassListener } from './adapter.js';

/** Limits the log and the memory of an application that makes up table names. */
const MOST_WARNINGS = 100;

const IN_IDEMPOTENT_CALL = {
  write: 'WRITE_BYPASSED_TRANSACTION',
  read: 'READ_BYPASSED_TRANSACTION',
  'late write': 'WRITE_OUTLIVED_TRANSACTION',
} as const;

export class BypassWarnings {
  readonly #writes = new WarnOnce(MOST_WARNINGS);
  readonly #reads = new WarnOnce(MOST_WARNINGS);

  constructor(private readonly branches: { readonly isSeparate: boolean }) {}

  /** @param hasRecord true if the transaction belongs to an idempotent call */
  reporter(hasRecord = false): BypassListener['report'] {
    return (operation, kind = 'write') => {
      if (!hasRecord && (kind !== 'write' || this.branches.isSeparate)) return;
      const code = hasRecord ? IN_IDEMPOTENT_CALL[kind] : 'WRITE_WITHOUT_TX';
      const warned = kind === 'read' ? this.#reads : this.#writes;
      if (warned.isFirst(`${code} ${operation}`)) warn(code, { operation });
    };
  }
}
