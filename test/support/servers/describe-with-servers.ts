import { SHORT_SERVERS } from '../../../scripts/suites.cjs';
import { leaveToMatrix } from '../suites.js';
import { adviceFor, locate, NEEDS_WSL, type ServerKind } from './binaries.mjs';

/**
 * `describe` for tests that start servers of these kinds. Where the machine lacks one, the tests are reported as skipped
 * under the sentence that says what to install; with `REQUIRE_SERVERS=1` they fail with it instead.
 * `npm test` leaves them to the matrix unless it has all these servers.
 */
export function describeWithServers(kinds: readonly ServerKind[], title: string, body: () => void): void {
  const inItsSuite = (define: () => void) => () => {
    if (!kinds.every((kind) => SHORT_SERVERS.some((one) => one === kind))) leaveToMatrix();
    define();
  };
  if (!isSelected(kinds)) return describeSkipped(`${title} [skipped: not in TEST_ON]`, inItsSuite(body));
  const missing = kinds.filter((kind) => locate(kind) === null);
  if (missing.length === 0) return describe(title, inItsSuite(body));
  const reason = [...new Set(missing.map((kind) => adviceFor(kind)))].join('; ');
  if (process.env['REQUIRE_SERVERS'] !== '1')
    return describeSkipped(`${title} [skipped: ${reason}]`, inItsSuite(body));
  describe(
    title,
    inItsSuite(() => {
      it('has the servers that it needs', () => {
        throw new Error(`REQUIRE_SERVERS=1, but ${reason}.`);
      });
    }),
  );
}

/** `describe` for tests that send signals or run bash. Windows skips them, and says why. */
export function describeOnPosix(title: string, body: () => void): void {
  if (process.platform === 'win32') describeSkipped(`${title} [skipped: ${NEEDS_WSL}]`, body);
  else describe(title, body);
}

/** `TEST_ON=postgres,redis` selects the blocks that need no other server. SQLite needs none, and is selected as `sqlite`. */
function isSelected(kinds: readonly ServerKind[]): boolean {
  const selected = process.env['TEST_ON'];
  return (
    !selected || (kinds.length > 0 ? kinds : ['sqlite']).every((kind) => selected.split(',').includes(kind))
  );
}

/** The one place that may switch tests off. */
const describeSkipped = describe['skip'];
