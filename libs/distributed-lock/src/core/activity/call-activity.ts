// The part of a process's report that concerns idempotent calls. Records cannot be listed without a scan, so each process
// reports those that it has had trouble with, and the dashboard reads them from the store.

/** Names a record in a report. */
export interface ReportedRecord {
  readonly id: string;
  readonly label: string;
  /** Empty with `encryption`, and for a client's key, which may be personal data. */
  readonly key: string;
}

/** A record whose outcome was unknown when a process last saw it. */
export interface UnknownOutcome extends ReportedRecord {
  readonly agoMs: number;
}

/** A change that an operator made to a record or to its steps. */
export interface SettledCall extends ReportedRecord {
  /** The {@link shortId} of each other call that was changed in the same step. */
  readonly others?: readonly string[];
  /** What was done, in words. */
  readonly change: string;
  readonly reason: string;
  /** True if the process that made the change has logged it. The command line has no access to the log. */
  readonly isLogged?: boolean;
  readonly agoMs: number;
}

/** Tells the calls of one report apart, and keeps a report of thousands small. */
export function shortId(id: string): string {
  return id.slice(0, 8);
}

/** The name under which the reports of all processes count the retries of a record. */
export function recordName({ id, label, key }: ReportedRecord): string {
  return JSON.stringify([id, label, key]);
}

export function recordNamed(name: string): ReportedRecord {
  const [id = '', label = '', key = ''] = JSON.parse(name) as string[];
  return { id, label, key };
}
