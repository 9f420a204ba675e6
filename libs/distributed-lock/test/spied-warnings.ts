import type { WarningCode } from '../src/core/index.js';

/** The texts of the warnings with this code, from a spy on `process.emitWarning` or on a method of Nest's logger. */
export function warningsIn(
  spy: { readonly mock: { readonly calls: readonly unknown[][] } },
  code: WarningCode,
): string[] {
  return spy.mock.calls.filter((call) => codeOf(call) === code).map(([text]) => String(text));
}

function codeOf([text, options]: readonly unknown[]): string | undefined {
  const { code } = Object(options) as { code?: string };
  return /^\[(\w+)\]/.exec(String(text))?.[1] ?? code;
}
