/* Checked by the compiler (npm run typecheck), never run: the option strict spells out the sets of StrictVersion. */
import type { DistributedLockOptions, StrictVersion } from 'nestjs-distributed-lock';

type OfModule = Exclude<DistributedLockOptions['strict'], false | undefined>;

export const hasEverySet = (version: StrictVersion): OfModule => version;
export const hasNoOtherSet = (version: OfModule): StrictVersion => version;
