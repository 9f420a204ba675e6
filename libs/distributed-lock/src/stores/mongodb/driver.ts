// The parts of the MongoDB driver and of Mongoose that the library uses. The types are structural, so that the published
// ones need neither package, and accept the copy of the driver that Mongoose brings.

/** A Mongoose connection, a `MongoClient` or a `Db`. `Session` is the driver's `ClientSession`. */
export type MongoConnection<Session = unknown> =
  { startSession(): Session | Promise<Session> } | { readonly databaseName: string };

export type Fields = Readonly<Record<string, unknown>>;

export interface DriverDb {
  readonly client: DriverClient;
  readonly databaseName: string;
  command(command: Fields, options: Fields): Promise<unknown>;
  runCursorCommand(command: Fields, options: Fields): { toArray(): Promise<unknown[]> };
}

export interface DriverClient {
  connect(): Promise<unknown>;
  db(name?: string): DriverDb;
  startSession(): DriverSession;
  close(): Promise<void>;
}

export interface DriverSession {
  readonly id: Fields;
  /** The driver does not reuse a dirty session. */
  readonly serverSession: { isDirty: boolean };
  startTransaction(options: Fields): void;
  commitTransaction(options: Fields): Promise<void>;
  abortTransaction(options: Fields): Promise<void>;
  endSession(): Promise<void>;
}

export interface MongooseConnection {
  readonly db: DriverDb | undefined;
  asPromise(): Promise<unknown>;
  transaction<T>(work: () => Promise<T>): Promise<T>;
}

export function isMongoose(connection: unknown): connection is MongooseConnection {
  return typeof (connection as Partial<MongooseConnection> | undefined)?.asPromise === 'function';
}

export const MONGO_CODES = { unauthorized: 13, writeConflict: 112, noSuchTransaction: 251 } as const;

export function mongoCodeOf(error: unknown): unknown {
  return (error as { readonly code?: unknown } | undefined)?.code;
}
