// The shared harnesses run the configuration that the manual teaches: the newest `strict` set.
import type { StrictVersion } from 'nestjs-distributed-lock';

export { NEWEST_STRICT } from '../../libs/distributed-lock/test/newest-strict.js';

export interface StrictOption {
  /** Defaults to the newest set. Pass `false` to test a warning, or behaviour that `strict` turns off. */
  readonly strict?: StrictVersion | false | undefined;
}
