// Requires `fencedBy()` for each lock of a fenced transaction of Mongoose. Without it, a write that forgets the session
// stays after a rollback. The boot cannot check that, because models may be compiled later.

import { type KeyTemplate, LockConfigInvalidError, matchKey } from '../../core/index.js';
import { isMongoose } from '../../stores/mongodb/index.js';
import { hasModels, hasPluginFor } from './fenced-by.js';

export class RequiredPlugins {
  /** The templates for which no plugin has been seen yet. */
  readonly #unproven: Set<KeyTemplate>;

  constructor(
    private readonly connection: object,
    templates: readonly KeyTemplate[],
  ) {
    // The driver has no plugin.
    this.#unproven = new Set(isMongoose(connection) ? templates : []);
  }

  /** @throws {LockConfigInvalidError} no model has the plugin for one of these locks */
  check(locks: readonly { readonly key: string }[]): void {
    for (const template of this.#unproven) {
      const lock = locks.find(({ key }) => matchKey(template, key));
      if (!lock || !hasModels(this.connection)) continue;
      if (!hasPluginFor(this.connection, lock.key)) throw missingPlugin(template);
      this.#unproven.delete(template);
    }
  }
}

function missingPlugin({ text }: KeyTemplate): LockConfigInvalidError {
  return new LockConfigInvalidError(
    `No model of this connection has the plugin for "${text}", so a write that forgets the session would stay after a rollback. ` +
      `The work did not run. Write schema.plugin(fencedBy('${text}')), with the fields of the document as placeholders, and compile ` +
      `the model before the transaction. If the lock protects no model, give FencedMongoDatabase unguardedKeys: ['${text}'].`,
  );
}
