import {
  FencedOutError,
  nameIn,
  StaleTokenError,
  type Fence,
  type Lease,
} from '../../libs/distributed-lock/src/core/index.js';
import type { Machine } from './machine.js';
import type { Network, Server } from './network.js';
import type { Witness } from './witness.js';

interface Account {
  /** Changes with each write, so a lost update can be seen. */
  version: number;
  /** Who wrote last. */
  token: number;
  /** The newest owner, as the fence knows it. */
  fence: number;
  fenceOwner: string;
}

/** How long the driver of the database waits for a response. */
const DRIVER_TIMEOUT_MS = 4_000;

/**
 * The database. It knows the newest token of each key, and rejects the writes of all others: the same three conditions as in the SQL of the
 * real guard, see libs/distributed-lock/README.md.
 */
export class Bank implements Server {
  readonly name = 'the database';
  readonly receivesDuplicates = false;
  awayUntilMs = 0;
  isSpared = false;
  rejected = 0;
  written = 0;
  readonly #accounts = new Map<string, Account>();

  constructor(
    private readonly network: Network,
    private readonly witness: Witness,
  ) {}

  /** The core calls it for each new owner. */
  fenceFor(machine: Machine): Fence {
    const details = { key: '', store: 'default' };
    return {
      raise: ({ qualifiedKey: key, token, ownerId }: Lease) =>
        this.query(machine, 'raise the fence', () => {
          const account = this.#account(key);
          if (account.fence > token) throw new FencedOutError('A newer owner is there.', details);
          Object.assign(account, { fence: token, fenceOwner: ownerId });
          this.witness.note(this.name, () => `knows that ${nameIn(ownerId)} owns ${key} now`);
        }),
      accept: ({ qualifiedKey: key, token }) =>
        this.query(machine, 'check a token', () => {
          const account = this.#account(key);
          if (account.fence > token) throw new StaleTokenError('A newer owner is there.', details);
          if (account.fence < token) Object.assign(account, { fence: token, fenceOwner: '' });
        }),
    };
  }

  read(machine: Machine, key: string): Promise<number> {
    return this.query(machine, 'read', () => this.#account(key).version);
  }

  /** A write without any guard, as programs do it that do not use this library. */
  overwrite(machine: Machine, key: string, change: () => void): Promise<number> {
    return this.query(machine, 'write', () => {
      change();
      return (this.#account(key).version += 1);
    });
  }

  /**
   * @param version as it was read
   * @param change is called if the write is taken
   */
  write(
    machine: Machine,
    { qualifiedKey: key, token, ownerId }: Lease,
    version: number,
    change?: () => void,
  ): Promise<number> {
    return this.query(machine, 'write', () => {
      const account = this.#account(key);
      const who = nameIn(ownerId);
      if (account.fence !== token || account.fenceOwner !== ownerId || account.token > token) {
        this.rejected += 1;
        this.witness.expect(
          account.fence >= token,
          'work begins when the database knows its owner',
          () => `${who}, ${key}`,
        );
        this.witness.saw(key, 'stale write rejected');
        this.witness.note(this.name, () => `rejects the stale write of ${who} to ${key}`);
        throw new FencedOutError('A newer owner is there.', { key, store: 'default' });
      }
      const destroys = account.version !== version && account.token !== token;
      this.witness.expect(
        !destroys,
        'no write destroys that of another owner',
        () => `${who} had read version ${version} of ${key}, and wrote over version ${account.version}`,
      );
      this.written += 1;
      change?.();
      account.version += 1;
      account.token = token;
      this.witness.saw(key, 'written');
      this.witness.note(this.name, () => `takes the write of ${who} to ${key}`);
      return account.version;
    });
  }

  /** For the commit of a fenced transaction. */
  requireFence({ qualifiedKey: key, token, ownerId }: Lease): void {
    const { fence, fenceOwner } = this.#account(key);
    if (fence !== token || fenceOwner !== ownerId)
      throw new FencedOutError('A newer owner is there.', { key, store: 'default' });
  }

  #account(key: string): Account {
    let account = this.#accounts.get(key);
    if (!account) this.#accounts.set(key, (account = { version: 0, token: 0, fence: 0, fenceOwner: '' }));
    return account;
  }

  query<T>(machine: Machine, what: string, work: () => T): Promise<T> {
    return new Promise((resolve, reject) => {
      const limit = machine.clock.schedule(DRIVER_TIMEOUT_MS, () => reject(new BankTimeout('no response')));
      this.network
        .send(machine, this, what, () => new Promise<T>((done) => done(work())))
        .then(
          (value) => {
            limit.cancel();
            resolve(value);
          },
          (cause: Error) => {
            limit.cancel();
            reject(cause);
          },
        );
    });
  }
}

export class BankTimeout extends Error {}
