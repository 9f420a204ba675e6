// The errors of writing and reading typed JSON.

/** The value cannot be stored or revived. The message names the part and the reason. */
export class UnstorableError extends TypeError {
  override readonly name = 'UnstorableError';
}

export class TooDeepError extends UnstorableError {}

/** The text would be longer than its limit. */
export class TooLongError extends RangeError {}

/** Whether only the size of a value is at fault. Its sender chooses that, whereas the code chooses its types. */
export function exceedsLimit(error: unknown): error is TooDeepError | TooLongError {
  return error instanceof TooDeepError || error instanceof TooLongError;
}
