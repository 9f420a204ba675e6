// Finds the fenced transactions whose work has used the root client instead of `tx`. The adapters feed it
// from the hooks of their libraries. The async context is the only evidence, so it may only warn. See ADR 37.

import { contextChain } from '../../core/index.js';
import { classify, type Dialect } from '../../sql/index.js';
import type { AdapterOptions, BypassListener } from '../adapter.js';

/** Takes the name of the write or read, or undefined if the statement has turned out to be none. */
export type ReportBypass = (operation: string | undefined, effect?: 'write' | 'read') => void;

const byClient = new WeakMap<object, BypassWatch>();

export class BypassWatch {
  readonly #listeners = new WeakSet<object>();

  /** @param addHooks runs once for each client, however many adapters it has */
  static of<Client extends object>(
    client: Client,
    addHooks: (client: Client, watch: BypassWatch) => void,
  ): BypassWatch {
    const known = byClient.get(client);
    if (known) return known;
    const watch = new BypassWatch();
    addHooks(client, watch);
    byClient.set(client, watch);
    return watch;
  }

  during({ bypasses }: AdapterOptions, work: () => Promise<void>): Promise<void> {
    if (!bypasses) return work();
    this.#listeners.add(bypasses);
    return contextChain.run(bypasses, work);
  }

  /** Undefined outside the work of this client's fenced transactions. The function also reports after that work has ended. */
  reporter(): ReportBypass | undefined {
    const listeners = contextChain.parts
      .filter((part): part is BypassListener => this.#listeners.has(part))
      .filter(({ over, hasCallFailed }) => !over || hasCallFailed)
      .map((listener) => ({ listener, isLate: listener.over }));
    if (listeners.length === 0) return undefined;
    return (operation, effect = 'write') => {
      if (!operation) return;
      for (const { listener, isLate } of listeners) {
        if (!isLate) listener.report(operation, effect);
        else if (effect === 'write') listener.report(operation, 'late write');
      }
    };
  }
}

/** Undefined unless the statement is a query of a table. */
export function readIn(dialect: Dialect, sql: string | undefined): string | undefined {
  const table = sql && classify(dialect, sql).firstReadTable;
  return table && `A read of ${table}`;
}

/** Undefined unless the statement certainly writes. The name has none of its values. */
export function writeIn(dialect: Dialect, sql: string | undefined): string | undefined {
  return sql && writeTo(classify(dialect, sql).writes[0]?.table.join('.'));
}

export function writeTo(table: string | undefined): string | undefined {
  return table && `A write to ${table}`;
}
