import { testNestings } from './nestings.js';

describe.each(['call', 'cron'] as const)('every nesting, entered from a %s', testNestings);
