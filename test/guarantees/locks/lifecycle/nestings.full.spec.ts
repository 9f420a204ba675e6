import { testNestings } from './nestings.js';

describe.each(['route', 'leader'] as const)('every nesting, entered from a %s', testNestings);
