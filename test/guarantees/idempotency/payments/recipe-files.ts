import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { dirname, join } from 'node:path';

import { stepsOf } from '../../../architecture/document-code.js';
import { REPOSITORY } from '../../../architecture/repository-files.js';

/** Loads the code blocks of a page, and returns all that they export. Their types exist only at run time. */
// eslint-disable-next-line @typescript-eslint/no-explicit-any
export async function exportsOf(page: string, edit: (code: string) => string = String): Promise<any> {
  const files = stepsOf(page).flat();
  mkdirSync(join(REPOSITORY, '.cache'), { recursive: true });
  const folder = mkdtempSync(join(REPOSITORY, '.cache/recipe-'));
  try {
    for (const { name, code } of files) {
      mkdirSync(dirname(join(folder, name)), { recursive: true });
      writeFileSync(join(folder, name), edit(code));
    }
    const all = {};
    for (const { name } of files) Object.assign(all, await import(join(folder, name)));
    return all;
  } finally {
    rmSync(folder, { recursive: true });
  }
}

/** Stops the wall clock until `restore()`. Timers keep running. */
export function wallClock() {
  let now = Date.now();
  const spy = jest.spyOn(Date, 'now').mockImplementation(() => now);
  return { skip: (ms: number) => void (now += ms), restore: () => spy.mockRestore() };
}

/** Does for these flows what the poller does, and waits for it. */
export async function poll(
  ...flows: { takeDue(limit: number): Promise<string[]>; settle(id: string): Promise<unknown> }[]
) {
  for (const flow of flows) await Promise.allSettled((await flow.takeDue(100)).map((id) => flow.settle(id)));
}
