import { LockConfigInvalidError } from '../runtime/errors.js';
import { ID_LENGTH, processName } from '../runtime/platform.js';

const LONGEST_NAME = 32;

/**
 * The name of this process as a holder: by default the end of its host name and process id.
 *
 * It is a part of the owner id, so every store keeps it beside the lock, and no other command is needed.
 *
 * @throws {LockConfigInvalidError} it is too long, or has characters that cannot be printed
 */
export function ownerName(name?: string): string {
  if (name === undefined)
    return processName()
      .replace(/[^ -~]/g, '?')
      .slice(-LONGEST_NAME);
  if (/^[!-~](?:[ -~]{0,30}[!-~])?$/.test(name)) return name;
  throw new LockConfigInvalidError(
    `The name ${JSON.stringify(name)} is not usable. Write 1 to ${LONGEST_NAME} printable ASCII characters, e.g. "billing-1".`,
  );
}

/** The name of the owner that has this id. Empty for owners without one. */
export function nameIn(ownerId: string): string {
  return ownerId.slice(ID_LENGTH);
}
