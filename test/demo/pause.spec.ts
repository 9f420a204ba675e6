import type { ChildProcess } from 'node:child_process';
import { on, once } from 'node:events';
import { mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import { pathToFileURL } from 'node:url';

import { WAKE_FD } from '../../apps/demo-harness/src/processes/child-side.js';
import { exited, startChild, wake } from '../../apps/demo-harness/src/processes/parent-side.js';

const RUNNER = pathToFileURL(join(import.meta.dirname, '../support/processes/run-typescript.mjs'));

describe('a paused worker of the demo', () => {
  let folder: string;
  let files: string[];
  let child: ChildProcess;

  beforeEach(() => {
    folder = mkdtempSync(join(tmpdir(), 'lock-pause-'));
    files = [join(folder, 'first'), join(folder, 'second')];
    child = startChild(RUNNER, files, [join(import.meta.dirname, 'paused-process.ts')]);
  });

  afterEach(async () => {
    child.kill('SIGKILL');
    await exited(child);
    rmSync(folder, { recursive: true });
  });

  it('runs no code until it is woken, in each pause', async () => {
    const messages = on(child, 'message');
    for (const file of files) {
      await messages.next();
      await sleep(100);
      writeFileSync(file, '');
      wake(child);
    }
    const [pauses] = (await messages.next()).value;
    expect(pauses).toEqual(files.map(() => ({ ticks: 0, wasWoken: true })));
  });

  it('exits when its coordinator is gone', async () => {
    await once(child, 'message');
    child.stdio[WAKE_FD]!.destroy();
    expect(await once(child, 'exit')).toEqual([0, null]);
  });
});
