import type { Bank } from './bank.js';

/** Returns a function that lists the warnings of the current test, each as "CODE: text". */
export function collectWarnings(bank: Bank): () => string[] {
  const emit = jest.spyOn(process, 'emitWarning').mockImplementation(() => undefined);
  bank.afterTest(async () => emit.mockRestore());
  return () =>
    emit.mock.calls.map(([text, options]) => {
      const { code, detail } = options as { code?: string; detail?: string };
      return `${detail?.replace('Warning code: ', '') ?? code}: ${String(text)}`;
    });
}

export const warning = (code: string, subject = ''): unknown =>
  expect.stringMatching(new RegExp(`^${code}: .*${subject}`, 'i'));
