// Turns the failed import of an optional package into an error that names the install command. `storesAt()` and the SQL
// driver loader call it.

import { LockConfigInvalidError } from '../core/index.js';

/**
 * An error that names the package that `subject` needs. Undefined unless `error`, or its cause, is a failed import.
 */
export function missingPackageError(subject: string, error: unknown): LockConfigInvalidError | undefined {
  const cause = error instanceof LockConfigInvalidError ? error.cause : error;
  const { code = '', message = '' } = (cause ?? {}) as { code?: string; message?: string };
  const name = /Cannot find (?:package|module) '([\w@/-]+)/.exec(message)?.[1];
  if (name === undefined || !/^(?:ERR_)?MODULE_NOT_FOUND$/.test(code)) return undefined;
  return new LockConfigInvalidError(`${subject} needs the package ${name}. Run: npm install ${name}`, {
    cause,
  });
}
