/** The driver's code of a failed query, e.g. `23505`, `ER_DUP_ENTRY` or `SQLITE_BUSY`; empty when there is none. */
export function driverCode(error: unknown): string {
  const { driverError, code } = (error ?? {}) as { driverError?: { code?: unknown }; code?: unknown };
  const found = driverError?.code ?? code;
  return typeof found === 'string' ? found : '';
}
