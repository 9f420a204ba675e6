// Keeps what an extension assigns to `tx`, such as `tx.$kysely`, for that transaction. `PrismaRequests` uses it.
//
// Prisma stores such a value on the root client, where the next transaction replaces it. A fenced work begins a round
// trip after the assignment, so it would write in the transaction of another call.

const MEMBERS = Symbol('members');

type Members = ReadonlyMap<PropertyKey, unknown>;

/** Undefined unless `client` is a result of {@link withOwnMembers}, or wraps one. */
export function membersOf(client: object): Members | undefined {
  return (client as { readonly [MEMBERS]?: Members })[MEMBERS];
}

/** @param inherited the members of the enclosing transaction */
export function withOwnMembers(tx: object, inherited?: Members): object {
  const members = new Map(inherited);
  return new Proxy(tx, {
    get(target, name): unknown {
      if (name === MEMBERS) return members;
      return members.has(name) ? members.get(name) : Reflect.get(target, name);
    },
    set(target, name, value): boolean {
      const isSet = Reflect.set(target, name, value);
      if (isSet) members.set(name, value);
      return isSet;
    },
    deleteProperty(target, name): boolean {
      members.delete(name);
      return Reflect.deleteProperty(target, name);
    },
  });
}
