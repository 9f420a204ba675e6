// The interface with which an application encrypts results and journals.

/**
 * Encrypts stored results. `aesGcmEncryption()` returns one. Write your own to use a key service.
 *
 * @example
 * const encryption: ResultEncryption = {
 *   encrypt: (text, recordId) => vault.encrypt(text, recordId),
 *   decrypt: (text, recordId) => vault.decrypt(text, recordId),
 * };
 * DistributedLockModule.forRoot({ store: process.env.LOCK_STORE, idempotency: { encryption } });
 */
export interface ResultEncryption {
  /** Returns text without NUL characters, e.g. base64. `recordId` may be authenticated with it. */
  encrypt(text: string, recordId: string): string | Promise<string>;
  decrypt(text: string, recordId: string): string | Promise<string>;
}
