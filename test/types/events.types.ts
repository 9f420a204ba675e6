// The type checker runs on this file. The `type` of an event tells lock events and events of idempotent calls apart.
import type { ApplicationEvent, IdempotentCallEvent, LockEvent } from 'nestjs-distributed-lock';

type SharedType = Extract<LockEvent['type'], IdempotentCallEvent['type']>;

export const sharesNoType: [SharedType] extends [never] ? true : false = true;

export function attemptOf(event: ApplicationEvent): number | undefined {
  // @ts-expect-error -- only some events have an attempt
  void event.attempt;
  return event.type === 'idempotency-completed' ? event.attempt : undefined;
}
