// Collections for long-lived objects whose entries last only as long as a call. Use them in place of `Set` and `Map`
// wherever every call adds and deletes an entry.
//
// When V8 resizes a `Set` or `Map`, the discarded table still points to its entries. If that table is in old space, it
// keeps them alive until the next full garbage collection. So finished calls are promoted to old space, together with
// their async context and request. These collections clear the reference to an entry when it is deleted.

/** A node of a circular, doubly linked list. */
class Link<T> {
  previous: Link<T> = this;
  next: Link<T> = this;

  constructor(public member: T | undefined) {}
}

/** The place of a member in a {@link TransientList}. `member` is undefined once it has been deleted. */
export interface Place<T> {
  readonly member: T | undefined;
}

/** For an object that can keep the place of each member. That saves the hash table of a {@link TransientSet}. */
export class TransientList<T extends object> implements Iterable<T> {
  /** The sentinel node, which has no member. The first link follows it, and the last link precedes it. */
  readonly #head = new Link<T>(undefined);
  #size = 0;

  get size(): number {
    return this.#size;
  }

  get oldest(): T | undefined {
    return this.#head.next.member;
  }

  add(member: T): Place<T> {
    const link = new Link(member);
    link.previous = this.#head.previous;
    link.next = this.#head;
    link.previous.next = link.next.previous = link;
    this.#size += 1;
    return link;
  }

  /** Returns false if the member was deleted before. */
  delete(place: Place<T>): boolean {
    const link = place as Link<T>;
    if (!link.member) return false;
    link.previous.next = link.next;
    link.next.previous = link.previous;
    link.previous = link.next = link;
    link.member = undefined;
    this.#size -= 1;
    return true;
  }

  /** Skips members that are deleted during the iteration. Unlike a `Set`, it does not visit those that are added during it. */
  *[Symbol.iterator](): Iterator<T, undefined> {
    const links: Link<T>[] = [];
    for (let link = this.#head.next; link !== this.#head; link = link.next) links.push(link);
    for (const { member } of links) if (member) yield member;
  }
}

/**
 * A set in insertion order whose deleted members can be garbage-collected early. With a `Set`, V8's old hash table
 * still points to them after a resize.
 */
export class TransientSet<T extends object> implements Iterable<T> {
  readonly #list = new TransientList<T>();
  readonly #places = new WeakMap<T, Place<T>>();

  get size(): number {
    return this.#list.size;
  }

  has(member: T): boolean {
    return this.#places.has(member);
  }

  add(member: T): this {
    if (!this.has(member)) this.#places.set(member, this.#list.add(member));
    return this;
  }

  delete(member: T): boolean {
    const place = this.#places.get(member);
    if (!place) return false;
    this.#places.delete(member);
    return this.#list.delete(place);
  }

  /** Deletes and returns the oldest member. */
  shift(): T | undefined {
    const { oldest } = this.#list;
    if (oldest) this.delete(oldest);
    return oldest;
  }

  [Symbol.iterator](): Iterator<T, undefined> {
    return this.#list[Symbol.iterator]();
  }
}

/**
 * A map whose deleted values can be garbage-collected early. After a resize, V8's old hash table still points to its
 * entries, so each value is stored in a wrapper object that `delete()` clears.
 */
export class TransientMap<Value extends object> {
  readonly #boxes = new Map<string, { value: Value | undefined }>();

  get size(): number {
    return this.#boxes.size;
  }

  has(key: string): boolean {
    return this.#boxes.has(key);
  }

  get(key: string): Value | undefined {
    return this.#boxes.get(key)?.value;
  }

  set(key: string, value: Value): void {
    const box = this.#boxes.get(key);
    if (box) box.value = value;
    else this.#boxes.set(key, { value });
  }

  delete(key: string): boolean {
    const box = this.#boxes.get(key);
    if (box) box.value = undefined;
    return this.#boxes.delete(key);
  }

  *values(): Iterable<Value> {
    for (const { value } of this.#boxes.values()) yield value as Value;
  }
}
