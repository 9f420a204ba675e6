// Keeps a boot check from causing a crash loop. A set-up that has passed the check once only gets a warning afterwards,
// because a failover, a full disk or a rollback can change it while the application is deployed.

/** Remembers, in the checked server, that a check has passed. */
export interface PassFlag {
  exists(): Promise<boolean>;
  write(): Promise<unknown>;
}

/** What the boot does about a check. */
export type BootVerdict = 'pass' | 'warn' | 'reject';

/**
 * Writes the pass flag if the check passes, and reads it otherwise. It never throws: a failed write must not stop a healthy
 * boot, and a failed read does not prove that the pass flag is missing.
 */
export async function verdictOf(passesNow: boolean, flag: PassFlag): Promise<BootVerdict> {
  try {
    if (!passesNow) return (await flag.exists()) ? 'warn' : 'reject';
    await flag.write();
    return 'pass';
  } catch {
    return passesNow ? 'pass' : 'warn';
  }
}
