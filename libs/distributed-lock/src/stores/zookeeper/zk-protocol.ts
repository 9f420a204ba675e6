// Encodes and decodes the part of ZooKeeper's wire protocol that locks need. `ZkConnection` and its callers use it.

/** The opcodes of requests. */
export const ZkRequest = {
  exists: 3,
  getData: 4,
  create: 1,
  create2: 15,
  multi: 14,
  ping: 11,
  auth: 100,
  closeSession: -11,
} as const;

/** These replies have a fixed xid that identifies their type, instead of a request number. */
export const ZkReplyTo = { watch: -1, ping: -2, auth: -4 } as const;

export const ZkCode = {
  ok: 0,
  noNode: -101,
  noAuth: -102,
  nodeExists: -110,
  /** The session no longer exists. While it is being closed, the code is `sessionExpired`. */
  sessionUnknown: -12,
  sessionExpired: -112,
  sessionMoved: -118,
  authFailed: -115,
} as const;

export const NODE_DELETED = 2;

const CHECK = 13;
const ANY_VERSION = -1;
const ALL_PERMISSIONS = 31;
const EPHEMERAL = 1;

/** An error response from ZooKeeper. */
export class ZkError extends Error {
  override readonly name = 'ZkError';

  constructor(readonly code: number) {
    super(`ZooKeeper returned error ${code}`);
  }
}

export const hasZkCode = (error: unknown, code: number): boolean =>
  error instanceof ZkError && error.code === code;

/** A user of ZooKeeper. What this user creates belongs to this user alone. */
export interface ZkAuth {
  readonly scheme: string;
  readonly credentials: string;
}

/** The credentials for resuming a session. Its ephemeral nodes are deleted when it ends. */
export interface SessionTicket {
  readonly id: bigint;
  /** Any client that knows it can resume the session, on any connection. */
  readonly password: Buffer;
}

export interface ZkNode {
  readonly data: Buffer;
  readonly createZxid: number;
  /** 0 for a persistent node. */
  readonly sessionId: bigint;
}

export const NO_TICKET: SessionTicket = { id: 0n, password: Buffer.alloc(16) };

export function connectFrame({ id, password }: SessionTicket, timeoutMs: number): Buffer {
  const writer = new JuteWriter().int(0).long(0n).int(timeoutMs).long(id).bytes(password);
  return writer.bool(false).frame();
}

export interface Connected {
  /** The granted session timeout. 0 if the session has ended. */
  readonly timeoutMs: number;
  readonly ticket: SessionTicket;
}

export function readConnected(reader: JuteReader): Connected {
  reader.int();
  const timeoutMs = reader.int();
  return { timeoutMs, ticket: { id: reader.long(), password: Buffer.from(reader.bytes()) } };
}

export function requestFrame(xid: number, type: number, write?: (body: JuteWriter) => void): Buffer {
  const writer = new JuteWriter().int(xid).int(type);
  write?.(writer);
  return writer.frame();
}

export const pathAndWatch =
  (path: string, watch: boolean) =>
  (body: JuteWriter): void =>
    void body.text(path).bool(watch);

export const newNode =
  (path: string, data: Buffer, node: { readonly ephemeral: boolean; readonly owned: boolean }) =>
  (body: JuteWriter): void => {
    body.text(path).bytes(data).int(1).int(ALL_PERMISSIONS);
    if (node.owned) body.text('auth').text('');
    else body.text('world').text('anyone');
    body.int(node.ephemeral ? EPHEMERAL : 0);
  };

/** A transaction that changes nothing. Like a write, it needs the leader and a majority. */
export const checkOf =
  (path: string) =>
  (body: JuteWriter): void =>
    void body.int(CHECK).bool(false).int(-1).text(path).int(ANY_VERSION).int(-1).bool(true).int(-1);

export const authOf =
  ({ scheme, credentials }: ZkAuth) =>
  (body: JuteWriter): void =>
    void body.int(0).text(scheme).bytes(Buffer.from(credentials));

/** Reads a `Stat`, and returns the fields that a lock needs. */
export function readStat(reader: JuteReader, data: Buffer = Buffer.alloc(0)): ZkNode {
  const createZxid = Number(reader.long()); // exact to 2^53: two million elections
  for (let i = 0; i < 3; i += 1) reader.long(); // mzxid, ctime, mtime
  for (let i = 0; i < 3; i += 1) reader.int(); // versions
  return { data, createZxid, sessionId: reader.long() };
}

/** Writes ZooKeeper's encoding, which is called Jute: big-endian numbers, and lengths before texts and bytes. */
export class JuteWriter {
  readonly #parts: Buffer[] = [];

  int(value: number): this {
    const bytes = Buffer.alloc(4);
    bytes.writeInt32BE(value);
    return this.#add(bytes);
  }

  long(value: bigint): this {
    const bytes = Buffer.alloc(8);
    bytes.writeBigInt64BE(value);
    return this.#add(bytes);
  }

  bool(value: boolean): this {
    return this.#add(Buffer.from([value ? 1 : 0]));
  }

  bytes(value: Buffer): this {
    return this.int(value.length).#add(value);
  }

  text(value: string): this {
    return this.bytes(Buffer.from(value));
  }

  /** The written bytes, prefixed with their length. */
  frame(): Buffer {
    const body = Buffer.concat(this.#parts);
    return Buffer.concat([new JuteWriter().int(body.length).#joined(), body]);
  }

  #joined(): Buffer {
    return Buffer.concat(this.#parts);
  }

  #add(part: Buffer): this {
    this.#parts.push(part);
    return this;
  }
}

export class JuteReader {
  #at = 0;

  constructor(private readonly body: Buffer) {}

  int(): number {
    return this.body.readInt32BE(this.#skip(4));
  }

  long(): bigint {
    return this.body.readBigInt64BE(this.#skip(8));
  }

  bytes(): Buffer {
    const length = Math.max(0, this.int()); // -1 stands for none
    const from = this.#skip(length);
    return this.body.subarray(from, from + length);
  }

  text(): string {
    return this.bytes().toString();
  }

  #skip(length: number): number {
    const at = this.#at;
    this.#at += length;
    if (this.#at > this.body.length) throw new RangeError('the response of ZooKeeper is truncated');
    return at;
  }
}

/** Splits a stream into frames. */
export class JuteFrames {
  #rest: Buffer = Buffer.alloc(0);

  *push(chunk: Buffer): Generator<JuteReader> {
    this.#rest = this.#rest.length === 0 ? chunk : Buffer.concat([this.#rest, chunk]);
    while (this.#rest.length >= 4) {
      const end = 4 + this.#rest.readInt32BE();
      if (this.#rest.length < end) return;
      const frame = this.#rest.subarray(4, end);
      this.#rest = this.#rest.subarray(end);
      yield new JuteReader(frame);
    }
  }
}
