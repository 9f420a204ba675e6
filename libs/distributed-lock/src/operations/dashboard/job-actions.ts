// Validates and performs an operator's actions on scheduled jobs. routes.ts authorizes them, and sends the replies.

import { didNotRun, hasCode, isConfirmable, isLockError, warn, type Clock } from '../../core/index.js';
import { errorLine } from '../../idempotency/index.js';
import { escapingLogger } from '../../nest/index.js';
import {
  markMissedTicksHandled,
  repeatMissedTicks,
  selectMissedTicks,
  type ScheduledJobs,
} from '../../jobs/nest/index.js';

type Body = Readonly<Record<string, unknown>>;
type Reply = [status: number, body: object];
type Run = (request: Parameters<ScheduledJobs['runNowObserved']>[1]) => Promise<void>;

/**
 * How long the `repeat` route waits for the job. A longer job continues after a 202 response, because a proxy may time
 * the request out.
 */
const REPEAT_RESPONSE_MS = 5_000;

class InvalidField extends Error {}

export class JobActions {
  constructor(
    private readonly jobs: ScheduledJobs,
    private readonly clock: Clock,
  ) {}

  /** With the `revision` of {@link missedTicks} in place of a planned time, it repeats all those ticks. */
  repeat(body: Body): Promise<Reply> {
    return replyOf(() => {
      const { revision } = body;
      if (typeof revision === 'string') return this.#repeatAll(nameIn(body), revision, reasonIn(body));
      const [job, plannedAt] = [nameIn(body), plannedAtIn(body)];
      return this.#start(job, body, (request) => this.jobs.repeatObserved(job, plannedAt, request));
    });
  }

  missedTicks(query: Body): Promise<Reply> {
    return replyOf(async () => [200, await selectMissedTicks(this.jobs, nameIn(query))]);
  }

  /** With the `revision` of {@link missedTicks} in place of a planned time, it marks all those ticks. */
  markHandled(body: Body): Promise<Reply> {
    return replyOf(async () => {
      const { revision } = body;
      if (typeof revision === 'string')
        return [
          200,
          await markMissedTicksHandled(this.jobs, nameIn(body), { revision, reason: reasonIn(body) }),
        ];
      const [job, plannedAt, reason] = [nameIn(body), plannedAtIn(body), reasonIn(body)];
      await this.jobs.markHandled(job, plannedAt);
      warn('RUN_HANDLED', { job, plannedAt: plannedAt.toISOString(), reason });
      return [200, { state: 'marked as handled' }];
    });
  }

  control(body: Body): Promise<Reply> {
    return replyOf(async () => {
      const job = nameIn(body);
      switch (body['action']) {
        case 'pause':
          await this.jobs.pause(job, { reason: reasonIn(body) });
          return [200, { state: 'paused' }];
        case 'resume':
          await this.jobs.resume(job);
          return [200, { state: 'resumed' }];
        case 'run':
          return this.#start(job, body, (request) => this.jobs.runNowObserved(job, request));
        default:
          throw new InvalidField('The field action must be pause, resume or run.');
      }
    });
  }

  /** As for one tick, 202 means that the runs go on after the response. */
  #repeatAll(job: string, revision: string, reason: string): Promise<Reply> {
    let timer: { cancel(): void } | undefined;
    let hasResponded = false;
    return new Promise((resolve, reject) => {
      const onBegun = (total: number): void => {
        timer = this.clock.schedule(REPEAT_RESPONSE_MS, () => {
          hasResponded = true;
          const ticks = total === 1 ? `1 tick of "${job}" is` : `${total} ticks of "${job}" are`;
          resolve([202, { outcome: 'running', message: `${ticks} being repeated.` }]);
        });
      };
      void repeatMissedTicks(this.jobs, job, { revision, reason }, onBegun)
        .then((report) => {
          if (hasResponded && report.outcome !== 'changed') escapingLogger.error(report.message);
          resolve([200, report]);
        }, reject)
        .finally(() => timer?.cancel());
    });
  }

  /**
   * Runs a tick again. 202 means that the run was accepted and holds the tick's lock, but has not ended within
   * {@link REPEAT_RESPONSE_MS}. 428 means that the operator has to confirm a risk first.
   */
  #start(job: string, body: Body, run: Run): Promise<Reply> {
    const confirmed = body['confirmed'] === true;
    const reason = reasonIn(body) + (confirmed ? ' (risk confirmed)' : '');
    let time: string | undefined;
    let timer: { cancel(): void } | undefined;
    let hasResponded = false;
    return new Promise((resolve) => {
      const onAccepted = (plannedAt: Date): void => {
        if (timer) return;
        time = plannedAt.toISOString();
        warn('RUN_REPEAT_REQUESTED', { job, plannedAt: time, reason });
        timer = this.clock.schedule(REPEAT_RESPONSE_MS, () => {
          hasResponded = true;
          resolve([202, { state: 'running' }]);
        });
      };
      const reject = (status: number, error: Error): void => {
        if (hasResponded)
          escapingLogger.error(`The repeat of "${job}" planned for ${time} has failed: ${errorLine(error)}`);
        else resolve([status, { error: error.message }]);
      };
      // A run that has started logs its own failure.
      const onError = (error: unknown): void => {
        if (isConfirmable(error)) reject(428, error);
        else if (isLockError(error) && didNotRun(error)) reject(409, error);
        else resolve([500, { error: `${job} has failed: ${errorLine(error)}` }]);
      };
      void run({ onAccepted, confirmed })
        .then(() => resolve([200, { state: 'done' }]), onError)
        .finally(() => timer?.cancel());
    });
  }
}

async function replyOf(action: () => Promise<Reply>): Promise<Reply> {
  try {
    return await action();
  } catch (error) {
    if (error instanceof InvalidField) return [400, { error: `${error.message} Nothing ran.` }];
    if (!isLockError(error)) throw error;
    const { statusCode, message } = error;
    return [hasCode(error, 'LOCK_CONFIG_INVALID', 'LOCK_KEY_INVALID') ? 409 : statusCode, { error: message }];
  }
}

function nameIn({ name }: Body): string {
  if (typeof name === 'string' && name !== '') return name;
  throw new InvalidField("The field name must be the job's name.");
}

function plannedAtIn({ plannedAt }: Body): Date {
  if (typeof plannedAt === 'string' && !Number.isNaN(Date.parse(plannedAt))) return new Date(plannedAt);
  throw new InvalidField('The field plannedAt must be a string such as 2026-03-01T06:00:00Z.');
}

function reasonIn({ reason }: Body): string {
  if (typeof reason === 'string' && reason.trim() !== '') return reason.trim();
  throw new InvalidField('The field reason must be a non-empty string.');
}
