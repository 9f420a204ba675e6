// Types that check a decorated method at compile time, for the signatures of `@Locked`, `@Idempotent` and
// `@AcceptFencingToken`.
//
// `unknown` allows the decorator. An object type rejects it, and the compiler then shows the key of that type as a
// sentence: "Property 'the key function has to take the parameters of the method' is missing".

import type { Observable } from 'rxjs';

import type { KeyTemplate } from '../../core/index.js';
import type { Method } from '../methods/method-source.js';
import type { OnBusy } from './locked-call.js';

/** Whether the method fits the key and the option `onBusy`. */
export type Fits<M extends Method, K, Busy extends OnBusy> = FitsKey<M, K> &
  FitsResult<ReturnType<M>> &
  FitsBusy<M, Busy>;

/** If the key is a function, it has to take the parameters of the method. */
export type FitsKey<M extends Method, K> = K extends
  string | { readonly template: KeyTemplate } | readonly unknown[]
  ? unknown
  : K extends (...args: infer A) => unknown
    ? Unless<
        M,
        TakesArgumentsOf<M, A>,
        [A[number]] extends [never]
          ? { readonly 'give each parameter of the key function a type, as in (id: string) => id': never }
          : { readonly 'the key function has to take the parameters of the method': never }
      >
    : unknown;

type FitsResult<R> =
  IsAny<R> extends true
    ? unknown
    : [R] extends [Promise<infer T>]
      ? Accepts<R, Promise<T>> &
          Unless<
            R,
            SettlesAtOnce<T>,
            { readonly 'a stream inside a promise would outlive the lock: return the stream itself': never }
          >
      : [R] extends [Observable<infer T>]
        ? Accepts<R, Observable<T>>
        : [R] extends [AsyncIterable<infer T>]
          ? Accepts<R, AsyncGenerator<T>>
          : NotAsync;

interface NotAsync {
  readonly '@Locked needs a method that returns a Promise, an Observable or an AsyncIterable': never;
}

/**
 * The caller gets a promise, an Observable or a generator that the library created. So a method must not declare a
 * subclass of these.
 */
type Accepts<R, Given> = [Given] extends [R] ? unknown : NotAsync;

/** Without the option `onBusy`, the compiler infers the whole {@link OnBusy} type, and nothing is checked. */
type FitsBusy<M extends Method, Busy extends OnBusy> = [OnBusy] extends [Busy]
  ? unknown
  : Busy extends 'skip'
    ? FitsSkip<ReturnType<M>>
    : Busy extends (busy: never, ...args: infer A) => infer R
      ? FitsResultOfBusy<ReturnType<M>, R> &
          Unless<
            M,
            TakesArgumentsOf<M, A>,
            { readonly 'onBusy has to take the parameters of the method, after the busy key': never }
          >
      : unknown;

type FitsSkip<R> =
  IsAny<R> extends true
    ? unknown
    : [R] extends [Promise<infer T>]
      ? [undefined] extends [T]
        ? unknown
        : [void] extends [T]
          ? unknown
          : { readonly "onBusy: 'skip' needs a result that may be undefined": never }
      : unknown;

type FitsResultOfBusy<R, OfBusy> =
  IsAny<R> extends true
    ? unknown
    : [OfBusy] extends [R | (R extends Promise<infer T> ? T : never)]
      ? unknown
      : { readonly 'onBusy has to return what the method returns': never };

/**
 * `Rejection` if the condition is `never`; `unknown`, which allows everything, if it is `true`.
 *
 * In a generic class the compiler may not be able to decide the condition. A plain conditional type would then reject
 * the method. Boxing the condition makes it allow the method. `Given` keeps the compiler from deciding before it knows
 * the method.
 */
type Unless<Given, Condition, Rejection> = [Given, Boxed<Condition>] extends [unknown, Boxed<never>]
  ? Rejection
  : unknown;

interface Boxed<T> {
  readonly boxed: T;
}

type TakesArgumentsOf<M extends Method, A extends unknown[]> = ((...args: A) => void) extends (
  ...args: Parameters<M>
) => void
  ? true
  : never;

type SettlesAtOnce<T> = [T] extends [never] ? true : T extends Stream ? never : true;

type Stream = Observable<unknown> | AsyncIterable<unknown> | { getStream(): AsyncIterable<unknown> };

export type IsAny<T> = 0 extends 1 & T ? true : false;
