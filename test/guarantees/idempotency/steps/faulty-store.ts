import { type Clock, type IdempotencyStore, memoryIdempotencyStore } from 'nestjs-distributed-lock';
import type { JournalWrite } from 'nestjs-distributed-lock/store';

/** Gets the request, and decides whether and when the store sees it. */
type Interceptor = (send: () => Promise<unknown>) => Promise<unknown>;

export const dropRequest: Interceptor = () => Promise.reject(new Error('connection lost'));
export const dropResponse: Interceptor = (send) => send().then(() => dropRequest(send));
export const deliver: Interceptor = (send) => send();
export const deliverTwice: Interceptor = (send) => send().then(send);

/** One replica's connection to a memory store. It lists its requests, and `puts` scripts its next journal writes. */
export function connectionTo(store: IdempotencyStore) {
  const sent: string[] = [];
  const puts: Interceptor[] = [];
  const state = { isCut: false, losesEndings: false };
  const watch = <T extends object>(target: T): T =>
    new Proxy(target, {
      get(_, name) {
        const member: unknown = Reflect.get(target, name);
        if (name === 'journal') return watch(member as object);
        if (name === 'close') return () => Promise.resolve();
        if (typeof member !== 'function') return member;
        if (name === 'scan') return member.bind(target);
        return (...args: unknown[]) => {
          sent.push(String(name));
          // As after a failover: the end of the call is confirmed, and the store shows it as unfinished.
          if (state.losesEndings && name === 'settle') args[2] = { kind: 'lapsed', countsAttempt: false };
          if (state.losesEndings && name === 'put' && !(args[1] as JournalWrite).isOpen)
            return Promise.resolve(args[1]);
          const interceptor = state.isCut ? dropRequest : (name === 'put' && puts.shift()) || deliver;
          return interceptor(async () => member.apply(target, args));
        };
      },
    });
  return { store: watch(store), sent, puts, state };
}

export const sharedStore = (clock: Clock): IdempotencyStore => memoryIdempotencyStore({ clock });
