// Ways to watch the promise of the application's work without cutting the stack traces of its errors.
//
// V8 finds the callers of an async function by following its promise. It stops at a promise that has more than one
// reaction. From `then(resolve)`, it goes on to the promise of that `resolve`. From any other `then()`, it goes on to the
// promise that `then()` has returned.

/** As `work.finally(listener)`, with one new promise instead of three. Use the returned promise in place of `work`. */
export function whenSettled<T>(work: Promise<T>, listener: () => void): Promise<T> {
  return work.then(
    (value) => {
      listener();
      return value;
    },
    (error: unknown) => {
      listener();
      throw error;
    },
  );
}

/**
 * As `work.then(onValue, onError)`, but returns a promise to use in place of `work`. Its rejection counts as handled.
 * Code that awaits it runs after the listener, and before any code that the listener wakes.
 */
export function observed<T>(
  work: Promise<T>,
  onValue: () => void,
  onError: (error: unknown) => void,
): Promise<T> {
  const result: Promise<T> = new Promise((resolve, reject) => {
    const succeed = (value: T): void => {
      resolve(value);
      onValue();
    };
    const fail = (error: Error): void => {
      result.catch(() => undefined); // `onError` handles it
      reject(error);
      onError(error);
    };
    continueTrace(work.then(succeed, fail), resolve);
  });
  return result;
}

/**
 * Calls `run` with a wrapper of `work`. A stack trace of the work leads straight to the caller of this function, whatever
 * `run` does with the wrapper's promise.
 */
export function keepingCallers<Argument, Value, Result>(
  work: (argument: Argument) => PromiseLike<Value> | Value,
  run: (work: (argument: Argument) => Promise<Value>) => Promise<Result>,
): Promise<Result> {
  return new Promise((resolveRun, rejectRun) => {
    const traced = (argument: Argument): Promise<Value> =>
      new Promise((resolve, reject) => {
        const passedOn = Promise.resolve(work(argument)).then((value) => resolve(value), reject);
        // Only `run` may settle the result, so this chain never does.
        continueTrace(
          passedOn.then(() => new Promise(() => undefined)),
          resolveRun,
        );
      });
    run(traced).then(resolveRun, rejectRun);
  });
}

/** Leads a stack trace from `chain` to the promise of `resolve`. That promise must have settled before `chain` does. */
export function continueTrace(chain: Promise<unknown>, resolve: (value: never) => void): void {
  void (chain as Promise<never>).then(resolve);
}
