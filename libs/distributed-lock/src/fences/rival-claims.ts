// Watches the claims of other programs, to tell a running program from one that has stopped. `TableClaims` has one.

import type { Clock } from '../core/index.js';

export const CLAIM_MS = 12_000;
export const RENEW_MS = 4_000;
/** After an outage, the claim of a running program has expired. That program gets this long to renew it. */
const GRACE_MS = 1.5 * RENEW_MS;
const DOCS = 'node_modules/nestjs-distributed-lock/docs/production';

/** Both times are by the clock of the database. */
export interface StoredClaim {
  readonly subject: string;
  readonly name: string;
  readonly expiresAtMs: number;
  readonly leftMs: number;
}

export interface Rival extends StoredClaim {
  readonly ourName: string;
  /** When this process first saw the last renewal. */
  readonly seenAtMs: number;
  /** Only a renewal proves that, because a copy of the database has the claims of the original. */
  readonly isRunning: boolean;
}

export class RivalClaims {
  #rivals: readonly Rival[] = [];

  /** @param idleMs how long a program without locks keeps renewing. A claim that expired before that gets no grace */
  constructor(
    private readonly ourNames: ReadonlyMap<string, string>,
    private readonly clock: Clock,
    private readonly idleMs: number,
  ) {}

  update(stored: readonly StoredClaim[]): void {
    const nowMs = this.clock.monotonicMs();
    this.#rivals = stored.flatMap((claim) => {
      const ourName = this.ourNames.get(claim.subject) ?? claim.name;
      if (ourName === claim.name) return [];
      const last = this.#rivals.find(({ subject }) => subject === claim.subject);
      const isUnchanged = last !== undefined && claim.expiresAtMs <= last.expiresAtMs;
      const isRunning = claim.leftMs > 0 && (isUnchanged ? last.isRunning : last !== undefined);
      return { ...claim, ourName, isRunning, seenAtMs: isUnchanged ? last.seenAtMs : nowMs };
    });
  }

  /** The claim that is in the way, if any. Our own clock limits the wait, because that of the database may have gone back. */
  get blocking(): Rival | undefined {
    const blocking = this.#rivals.filter(({ leftMs, seenAtMs }) => {
      const waitMs = leftMs > 0 ? CLAIM_MS : -leftMs < this.idleMs ? GRACE_MS : 0;
      return this.clock.monotonicMs() - seenAtMs < waitMs;
    });
    return blocking.find(({ isRunning }) => isRunning) ?? blocking[0];
  }
}

/** The programs and the data of a conflict, for a message. */
export function conflictOf({
  subject,
  name,
  ourName,
}: Pick<Rival, 'subject' | 'name' | 'ourName'>): Record<'data' | 'theirs' | 'ours', string> {
  const described = (program: string): string => {
    const [namespace, key] = program.split('|');
    return `${namespace ? `the namespace "${namespace}"` : 'no namespace'}${key ? ` and the key "${key}"` : ''}`;
  };
  const data = subject.replace(/^claim (?:guarded )?/, 'the ');
  return { data, theirs: described(name), ours: described(ourName) };
}

export function rejectionOf(rival: Rival): string {
  const { data, theirs, ours } = conflictOf(rival);
  // A shortened name may have lost the end of its namespace, or have question marks in it.
  const namespace = /^([^|?]*)\|/.exec(rival.name)?.[1];
  const fix =
    namespace !== undefined && rival.ourName.startsWith(`${namespace}|`)
      ? `Use its key. To change the key, first stop all replicas: ${DOCS}/changes.md#stop-all-replicas.`
      : `If both write the same rows, ${howToJoin(namespace)}. That hides this program's earlier records, so follow ` +
        `${DOCS}/moving.md#merging-namespaces. If each row belongs to one namespace, write ` +
        "forRoot({ otherNamespaces: 'ignore' }). Another environment needs its own database.";
  const reader = rival.subject.startsWith('claim table ')
    ? ' If one of the two only reads the table, set readOnly: true in the options of its guard instead.'
    : '';
  return (
    `A running program has claimed ${data}, with ${theirs}. This one has ${ours}. Their locks would not exclude each ` +
    `other, and updates would be lost. ${fix}${reader}`
  );
}

function howToJoin(namespace: string | undefined): string {
  if (namespace === undefined) return 'use its namespace, key and store';
  return `${namespace ? `write forRoot({ namespace: ${JSON.stringify(namespace)} })` : 'remove the namespace'} and use its store`;
}
