import { type ChildProcess, fork } from 'node:child_process';

/** Tests of one spec, in the suite that ran them. */
export interface Selection {
  readonly spec: string;
  readonly suite: string;
  /** `ms` is the duration in the records. */
  readonly tests: readonly { readonly title: string; readonly ms: number }[];
}

export interface Outcome {
  readonly hasPassed: boolean;
  /** Missing if the file failed as a whole, or the process crashed or hung. */
  readonly failedTitle?: string;
}

const LOAD_LIMIT_MS = 120_000;
/** A disabled check may loop without end. A loaded spec gets this time, and a multiple of the usual time of its tests. */
const HOOKS_LIMIT_MS = 25_000;
const MAX_HEAP_BYTES = 1.5 * 1024 ** 3;

/** Runs tests in a child process, and replaces that when it has ended or grown too large. */
export class Runner {
  #worker: ChildProcess | undefined;

  /** @param script of the child process */
  constructor(private readonly script: string) {}

  /** The work of a failed test may go on, and crash its process during the next run. So that run is repeated in a new process. */
  async run(selection: Selection, disabled?: string): Promise<Outcome> {
    const used = this.#worker;
    const outcome = await this.#runOnce(selection, disabled);
    const hasCrashed = used && !used.killed && (used.exitCode ?? used.signalCode) !== null;
    return hasCrashed ? this.#runOnce(selection, disabled) : outcome;
  }

  #runOnce(selection: Selection, disabled?: string): Promise<Outcome> {
    const worker = (this.#worker ??= fork(this.script, {
      execArgv: ['--max-semi-space-size=64'],
      stdio: ['ignore', 'ignore', 'ignore', 'ipc'],
    }));
    return new Promise((resolve) => {
      const kill = () => worker.kill('SIGKILL');
      const limitMs = selection.tests.reduce((sum, { ms }) => sum + 5 * ms, HOOKS_LIMIT_MS);
      let timer = setTimeout(kill, LOAD_LIMIT_MS);
      const end = (outcome: Outcome, isUsable: boolean) => {
        clearTimeout(timer);
        worker.removeAllListeners('exit').removeAllListeners('message');
        if (!isUsable) this.close();
        resolve(outcome);
      };
      worker.once('exit', () => end({ hasPassed: false }, false));
      worker.on('message', (message: 'loaded' | (Outcome & { heapBytes: number })) => {
        if (message !== 'loaded') return end(message, message.heapBytes < MAX_HEAP_BYTES);
        clearTimeout(timer);
        timer = setTimeout(kill, limitMs);
      });
      worker.send({ ...selection, disabled });
    });
  }

  close(): void {
    if (this.#worker?.connected) this.#worker.disconnect();
    this.#worker = undefined;
  }
}
