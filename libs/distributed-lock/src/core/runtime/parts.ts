/**
 * The state that products keep for one application, such as its result classes. Two copies of the package may serve one
 * application, so a part is found by its name. Each name has one user, which defines its type.
 */
export class Parts {
  readonly #parts = new Map<string, unknown>();

  get<T>(name: string, create: () => T): T {
    return this.#parts.getOrInsertComputed(name, create) as T;
  }
}
