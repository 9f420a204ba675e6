// How a call holds its key: as an exclusive lock, or as one permit of a semaphore. Each request and each hold has a mode.

export type LockMode = ExclusiveMode | PermitMode;

interface ExclusiveMode {
  /** The key has one holder at a time, so callers and replicas queue for it. */
  readonly isExclusive: true;
  /** The lock protects data: it has a fencing token, and must outlast its caller's transaction. */
  readonly isFenced: true;
  readonly permits: undefined;
}

interface PermitMode {
  readonly isExclusive: false;
  readonly isFenced: false;
  readonly permits: number;
}

const EXCLUSIVE: LockMode = { isExclusive: true, isFenced: true, permits: undefined };

/** The mode that the options of a call select, or that a store reports of a holder. */
export function lockModeOf({ permits }: { readonly permits?: number | undefined }): LockMode {
  return permits === undefined ? EXCLUSIVE : { isExclusive: false, isFenced: false, permits };
}
