// A set that finds the members of one tenant without a scan. The registries of fences, trackers and databases use it.

import { canonicalText, unescapeValue } from './key-text.js';

/** As `KeySpace.tenantOf()` returns it. Only a name selects a tenant. */
export type Tenant = string | null | undefined;

/** Each member belongs to one tenant, or is shared by all. Two names that give equal keys are one tenant. */
export class TenantSet<Member> {
  readonly #shared = new Set<Member>();
  readonly #byTenant = new Map<string | undefined, Set<Member>>();
  readonly #tenants = new Map<Member, string | undefined>();

  get size(): number {
    return this.#tenants.size;
  }

  get all(): Member[] {
    return [...this.#tenants.keys()];
  }

  /** The tenants that have a member of their own. */
  get tenants(): string[] {
    return [...this.#byTenant.keys()].flatMap((name) => name ?? []);
  }

  add(member: Member, tenant?: Tenant): void {
    const name = nameOf(tenant);
    this.#tenants.set(member, name);
    if (name === undefined) this.#shared.add(member);
    else this.#byTenant.getOrInsert(name, new Set()).add(member);
  }

  delete(member: Member): void {
    const name = this.#tenants.get(member);
    const members = this.#byTenant.get(name) ?? this.#shared;
    this.#tenants.delete(member);
    members.delete(member);
    if (members.size === 0) this.#byTenant.delete(name);
  }

  /** The shared members, and then those of the tenant. */
  of(tenant: Tenant): Iterable<Member> {
    return this.#byTenant.size > 0 ? this.#sharedAnd(nameOf(tenant)) : this.#shared;
  }

  /** As {@link of}, for the tenant of a key. It follows the first `~`, because a namespace is escaped. */
  ofKey({ qualifiedKey }: { readonly qualifiedKey: string }): Iterable<Member> {
    if (this.#byTenant.size === 0) return this.#shared;
    return this.#sharedAnd(unescapeValue(/~([^:]*)/.exec(qualifiedKey)?.[1] ?? '') ?? undefined);
  }

  /** Lazy, so that a caller who awaits each member skips those that are deleted meanwhile. */
  *#sharedAnd(name: string | undefined): Iterable<Member> {
    yield* this.#shared;
    yield* this.#byTenant.get(name) ?? [];
  }
}

function nameOf(tenant: Tenant): string | undefined {
  return tenant && typeof tenant === 'string' ? canonicalText(tenant) : undefined;
}
