// The fence checks who writes, and not what that owner has read. A secondary may lack the last owner's write.

import { fieldsOf } from './collection-writes.js';

/** `primaryPreferred` reads from a secondary only while there is no primary. */
const SECONDARY_MODES: readonly unknown[] = ['secondary', 'secondaryPreferred', 'nearest'];

/** A connection of Mongoose. It has no client until it is opened. */
export interface ClientSource {
  getClient(): object | null | undefined;
}

/** The mistakes of fenced schemas, by their client. A session can write each model of its client. */
const ofClients = new WeakMap<object, Set<string>>();
const withoutClient = new Set<{ readonly connection: ClientSource; readonly mistake: string }>();

/** Remembers if a fenced schema reads from secondaries. That is harmless in a program without fenced transactions. */
export function noteSchemaReads(connection: ClientSource, modelName: string, preference: unknown): void {
  for (const mistake of mistakesOf(`The fenced schema of ${modelName}`, 'read', preference))
    withoutClient.add({ connection, mistake });
  assignToClients();
}

/** The mistakes, if the database or a fenced schema of its client reads from secondaries. */
export function secondaryReads(db: {
  readonly client: object;
  readonly readPreference?: unknown;
}): readonly string[] {
  assignToClients();
  return [
    ...mistakesOf('The connection of FencedMongoDatabase', 'readPreference', db.readPreference),
    ...(ofClients.get(db.client) ?? []),
  ];
}

function assignToClients(): void {
  for (const entry of withoutClient) {
    const client = entry.connection.getClient();
    if (!client) continue;
    ofClients.getOrInsert(client, new Set()).add(entry.mistake);
    withoutClient.delete(entry);
  }
}

/** @param preference the value of `option`: a mode, or an object that has one */
function mistakesOf(subject: string, option: string, preference: unknown): readonly string[] {
  const { mode = preference } = fieldsOf(preference);
  if (!SECONDARY_MODES.includes(mode)) return [];
  // The driver rejects a schema's preference in a transaction, and ignores that of the connection.
  const safeRead = option === 'read' ? "the session and read('primary')" : 'the session';
  return [
    `${subject} has the read preference "${String(mode)}". Under a lock, a read from a secondary can miss the last owner's write, ` +
      `which is then overwritten. Remove its option ${option}, and set a read preference only on the queries that may be out of date. ` +
      `If each read under a lock has ${safeRead}, give FencedMongoDatabase replicaReads: 'allow'.`,
  ];
}
