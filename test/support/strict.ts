// Re-exports the newest `strict` version. The shared test harnesses use it by default, because the docs recommend it.
import type { StrictVersion } from 'nestjs-distributed-lock';

export { NEWEST_STRICT } from '../../libs/distributed-lock/test/newest-strict.js';

export interface StrictOption {
  /** Defaults to the newest `strict` version. Pass `false` to test a warning, or behaviour that `strict` turns off. */
  readonly strict?: StrictVersion | false | undefined;
}
