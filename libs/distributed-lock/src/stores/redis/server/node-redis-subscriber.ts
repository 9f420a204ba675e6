// A pub/sub connection that is copied from an application's client of node-redis. node-redis.ts opens it.

import { EventEmitter } from 'node:events';

import type { RedisSubscriber } from './connection.js';

/** A client of one server. */
export interface Duplicable {
  readonly options?: { readonly socket?: object };
  duplicate(overrides: object): Copy;
}

interface Copy {
  on(event: 'error', listener: () => void): unknown;
  connect(): Promise<unknown>;
  subscribe(channels: string[], listener: (message: string, channel: string) => void): Promise<unknown>;
  unsubscribe(channels: string[]): Promise<unknown>;
  ping(): Promise<unknown>;
  /** Since version 5, where it replaces `disconnect()`. */
  destroy?(): void;
  disconnect(): Promise<unknown>;
}

/** It ends at its first error. The code that opened it picks the current server, and subscribes again. */
export class NodeRedisSubscriber extends EventEmitter implements RedisSubscriber {
  readonly #ended = new AbortController();
  /** Until the first `subscribe()`, the copy takes any command. */
  readonly connected: Promise<Copy>;
  readonly #onMessage = (message: string, channel: string): boolean => this.emit('message', channel, message);
  #copy: Copy | undefined;

  constructor(server: Promise<Duplicable>) {
    super();
    this.connected = server.then((client) => this.#connect(client));
    this.connected.catch(() => this.disconnect());
  }

  async subscribe(...channels: string[]): Promise<unknown> {
    return (await this.connected).subscribe(channels, this.#onMessage);
  }

  async unsubscribe(...channels: string[]): Promise<unknown> {
    return (await this.connected).unsubscribe(channels);
  }

  async ping(): Promise<unknown> {
    return (await this.connected).ping();
  }

  disconnect(): void {
    if (this.#ended.signal.aborted) return;
    this.#ended.abort();
    const destroy = (): unknown => (this.#copy?.destroy ? this.#copy.destroy() : this.#copy?.disconnect());
    this.connected.then(destroy, destroy).catch(() => undefined); // It fails only if the copy is closed already.
    this.emit('end');
  }

  async #connect(client: Duplicable): Promise<Copy> {
    const { signal } = this.#ended;
    signal.throwIfAborted();
    // The signal also closes a socket that is still connecting, which `destroy()` would leave open.
    const socket = {
      ...client.options?.socket,
      signal,
      reconnectStrategy: () => new Error('The subscriber has ended.'),
    };
    this.#copy = client.duplicate({ socket, clientSideCache: undefined });
    this.#copy.on('error', () => this.disconnect());
    await this.#copy.connect();
    return this.#copy;
  }
}
