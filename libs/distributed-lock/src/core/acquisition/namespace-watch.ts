// Warns if programs with different namespaces or keys fence the same data, because their locks do not exclude each
// other. Each fence has one `NamespaceWatch`, and stores its signatures in the fenced database.

import { runOutside } from '../context/async-context.js';
import type { KeyTemplate } from '../keys/key-template.js';
import type { Clock } from '../runtime/clock.js';
import { nodeEnv, sha256 } from '../runtime/platform.js';
import { warn } from '../warnings/index.js';

/** Describes the program that has booted last with a table or a key template. */
export interface Signature {
  /** Such as `table public.account`, `keys account:<>` or `lock of public.account`. */
  readonly subject: string;
  /** At most 64 bytes. Empty for a program without a namespace. A subject `lock of` has the table's key here. */
  readonly namespace: string;
  /** Set on the signature of a key template, if the program has also signed its tables. */
  readonly hasTables: boolean;
}

export interface SignatureStore {
  /** Replaces the signatures of these subjects. It must settle within seconds. */
  write(signatures: readonly Signature[]): Promise<void>;
  read(subjects: readonly string[]): Promise<readonly Signature[]>;
}

interface FencedData {
  readonly template: KeyTemplate;
  /** The qualified name. Undefined if the fence does not know what the application writes. */
  readonly table?: string | undefined;
  /** The column of that table for each placeholder. A fence that knows the table also knows these. */
  readonly keyColumns?: readonly { readonly databaseName: string }[];
}

interface Application {
  readonly clock: Clock;
  readonly watchedNamespace: string | undefined;
}

const LOCK_OF = 'lock of ';
const FIRST_PAUSE_MS = 1_000;
const LONGEST_PAUSE_MS = 60_000;
const MAX_NAME_BYTES = 64;

/**
 * A program signs once. If it later finds another name, that program has booted while this one was running. What was
 * signed earlier is overwritten unread, so a rename or a restored dump causes no warning.
 */
export class NamespaceWatch {
  /** Our signatures that have had no warning yet, by subject. */
  readonly #watched = new Map<string, Signature>();
  readonly #clock: Clock;
  #signing: Promise<void> | undefined;
  #dueAtMs = Infinity;
  #pauseMs = FIRST_PAUSE_MS;

  constructor(
    { clock, watchedNamespace }: Application,
    fenced: readonly FencedData[],
    private readonly store: SignatureStore,
  ) {
    this.#clock = clock;
    // Parallel tests often share a database, with a namespace each.
    if (watchedNamespace === undefined || nodeEnv() === 'test') return;
    const watch = (subject: string, hasTables: boolean, name = watchedNamespace): unknown =>
      this.#watched.set(subject, { subject, namespace: shortened(name), hasTables });
    for (const { template, table, keyColumns } of fenced) {
      watch(`keys ${template.literals.join('<>')}`, table !== undefined);
      if (table === undefined || !keyColumns) continue;
      watch(`table ${table}`, false);
      // The guard requires one key for all entities of a table.
      watch(LOCK_OF + table, false, keyByColumns(template, keyColumns));
    }
  }

  /** Call it at boot, or before the first lock. Only the first call writes. It never rejects. */
  async sign(): Promise<void> {
    if (this.#watched.size === 0) return;
    await (this.#signing ??= runOutside(() => this.store.write([...this.#watched.values()])).then(
      () => void (this.#dueAtMs = -Infinity),
      () => undefined, // Without our signature, another name would prove nothing. So no check becomes due.
    ));
  }

  /** Call it after each raise of the fence. It reads in the background if a check is due, so an idle program sends nothing. */
  onRaise(): void {
    if (this.#watched.size === 0 || this.#clock.monotonicMs() < this.#dueAtMs) return;
    this.#dueAtMs = this.#clock.monotonicMs() + this.#pauseMs;
    this.#pauseMs = Math.min(2 * this.#pauseMs, LONGEST_PAUSE_MS);
    runOutside(() => this.#check()).catch(() => undefined); // a later raise checks again
  }

  async #check(): Promise<void> {
    const stored = await this.store.read([...this.#watched.keys()]);
    const foreign = stored.filter(({ subject, namespace, hasTables }) => {
      const ours = this.#watched.get(subject);
      // If both programs know their tables, those decide: equal keys may protect different tables.
      return ours !== undefined && ours.namespace !== namespace && !(ours.hasTables && hasTables);
    });
    this.#warnOfNamespaces(foreign.filter(({ subject }) => !subject.startsWith(LOCK_OF)));
    this.#warnOfKeys(foreign.filter(({ subject }) => subject.startsWith(LOCK_OF)));
  }

  #warnOfKeys(foreign: readonly Signature[]): void {
    for (const { subject, namespace: theirs } of foreign) {
      const { namespace: ours } = this.#watched.get(subject) as Signature;
      this.#watched.delete(subject);
      warn('FENCE_KEYS_DIFFER', { table: subject.slice(LOCK_OF.length), ours, theirs });
    }
  }

  #warnOfNamespaces(foreign: readonly Signature[]): void {
    for (const other of new Set(foreign.map(({ namespace }) => namespace))) {
      const subjects = foreign.filter(({ namespace }) => namespace === other).map(({ subject }) => subject);
      const ours = this.#watched.get(subjects[0] as string);
      for (const subject of subjects) this.#watched.delete(subject);
      warn('NAMESPACES_DIFFER', {
        ours: described(ours?.namespace),
        theirs: described(other),
        data: subjects.sort().join(', '),
      });
    }
  }
}

/** Names each placeholder by its column, because two programs may map one column to different properties. */
function keyByColumns({ literals }: KeyTemplate, columns: NonNullable<FencedData['keyColumns']>): string {
  return String.raw({ raw: literals }, ...columns.map(({ databaseName }) => `<${databaseName}>`));
}

function shortened(name: string): string {
  if (new TextEncoder().encode(name).length <= MAX_NAME_BYTES) return name;
  return `${name.replace(/[^ -~]/g, '?').slice(0, 48)}...${sha256(name).slice(0, 12)}`;
}

function described(namespace: string | undefined): string {
  return namespace ? `the namespace "${namespace}"` : 'no namespace';
}
