// Warns if programs with different namespaces fence the same data, because their locks do not exclude each other. Each
// fence has one `NamespaceWatch`, and stores its signatures in the fenced database.

import { runOutside } from '../context/async-context.js';
import type { KeyTemplate } from '../keys/key-template.js';
import type { Clock } from '../runtime/clock.js';
import { nodeEnv, sha256 } from '../runtime/platform.js';
import { warn } from '../warnings/index.js';

/** Says which namespace has booted last with a table or a key template. */
export interface Signature {
  /** Such as `table public.account` or `keys account:<>`. */
  readonly subject: string;
  /** At most 64 bytes. Empty for a program without a namespace. */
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
}

interface Application {
  readonly clock: Clock;
  readonly watchedNamespace: string | undefined;
}

const FIRST_PAUSE_MS = 1_000;
const LONGEST_PAUSE_MS = 60_000;
const MAX_NAME_BYTES = 64;

/**
 * A program signs once. If it later finds another name, that program has booted while this one was running. What was
 * signed earlier is overwritten unread, so a renamed namespace or a restored dump causes no warning.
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
    const namespace = shortened(watchedNamespace);
    const watch = (subject: string, hasTables: boolean): unknown =>
      this.#watched.set(subject, { subject, namespace, hasTables });
    for (const { template, table } of fenced) {
      watch(`keys ${template.literals.join('<>')}`, table !== undefined);
      if (table !== undefined) watch(`table ${table}`, false);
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
    for (const other of new Set(foreign.map(({ namespace }) => namespace))) {
      const subjects = foreign.filter(({ namespace }) => namespace === other).map(({ subject }) => subject);
      const [ours] = this.#watched.values();
      for (const subject of subjects) this.#watched.delete(subject);
      warn('NAMESPACES_DIFFER', {
        ours: described(ours?.namespace),
        theirs: described(other),
        data: subjects.sort().join(', '),
      });
    }
  }
}

function shortened(name: string): string {
  if (new TextEncoder().encode(name).length <= MAX_NAME_BYTES) return name;
  return `${name.replace(/[^ -~]/g, '?').slice(0, 48)}...${sha256(name).slice(0, 12)}`;
}

function described(namespace: string | undefined): string {
  return namespace ? `the namespace "${namespace}"` : 'no namespace';
}
