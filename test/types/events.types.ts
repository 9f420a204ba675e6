// A compile-time test: checking an event's `type` narrows it to either a lock event or an event of an idempotent call.
import type { ApplicationEvent, IdempotentCallEvent, LockEvent } from 'nestjs-distributed-lock';

type SharedType = Extract<LockEvent['type'], IdempotentCallEvent['type']>;

export const sharesNoType: [SharedType] extends [never] ? true : false = true;

export function attemptOf(event: ApplicationEvent): number | undefined {
  // @ts-expect-error -- only some events have an attempt
  void event.attempt;
  return event.type === 'idempotency-completed' ? event.attempt : undefined;
}
