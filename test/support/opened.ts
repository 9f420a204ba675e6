import { LockService, type Clock, type LockStore } from 'nestjs-distributed-lock';

/** Collects the resources that a test opens, and closes them in reverse order after the test, even if it has failed. */
export class Opened {
  readonly #ends: (() => Promise<unknown>)[] = [];

  /** Registers an `afterEach` hook, so the instance serves the tests of the `describe` block that creates it. */
  constructor() {
    afterEach(async () => {
      for (const end of this.#ends.splice(0).reverse()) await end();
    });
  }

  atEnd(end: () => Promise<unknown>): void {
    this.#ends.push(end);
  }

  /** Stops this server or proxy after the test. */
  server<T extends { stop(): Promise<void> }>(server: T): T {
    this.atEnd(() => server.stop());
    return server;
  }

  store(store: LockStore): LockStore {
    this.atEnd(() => store.close());
    return store;
  }

  /** Creates a `LockService` that is closed after the test, together with its store. */
  service(store: LockStore, clock?: Clock): LockService {
    const service = new LockService({ stores: { default: store }, clock });
    this.atEnd(() => service.close(0));
    return service;
  }
}
