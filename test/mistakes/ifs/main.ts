// npm run test:ifs [-- FILE[:LINE]…]: disables each `if` of the guard's checks once, and expects a test to fail.
// It takes the tests from the records of `npm run test:coverage`.
import { type Candidate, candidates } from './candidates.js';
import { Runner, type Selection } from './runner.js';

const RUNS_AT_ONCE = Number(process.env.RUNS_AT_ONCE ?? 2);
/** Hundreds of specs reach some checks. The search for a failing test ends after this many. */
const SPECS_PER_IF = Number(process.env.SPECS_PER_IF ?? Infinity);

const places = process.argv.slice(2).map((place) => (/:\d+$/.test(place) ? `${place}:` : place));
const waiting = (await candidates()).filter(
  ({ name }) => places.length === 0 || places.some((place) => name.includes(place)),
);
const total = waiting.length;
if (total === 0) throw new Error(`The guard's checks have no \`if\` at ${places.join(', ')}.`);

const passedControls = new Set<string>();
let survivors = 0;
await Promise.all(Array.from({ length: RUNS_AT_ONCE }, disableWaitingIfs));
console.log(`${total - survivors} of ${total} found, ${survivors} survived`);
process.exitCode = survivors > 0 ? 1 : 0;

async function disableWaitingIfs() {
  const runner = new Runner();
  for (let candidate = waiting.shift(); candidate; candidate = waiting.shift())
    console.log(await verdictOn(candidate, runner));
  runner.close();
}

async function verdictOn({ name, code, selections }: Candidate, runner: Runner): Promise<string> {
  const tried = selections.slice(0, SPECS_PER_IF);
  for (const selection of tried) {
    const finder = await testThatFinds(name, selection, runner);
    if (finder) return `found ${name} by ${selection.spec}: ${finder}`;
  }
  survivors += 1;
  return `SURVIVED ${name} in ${tried.length} of ${selections.length} specs: ${code}`;
}

/** A failure counts only if the same test passes with the `if`. */
async function testThatFinds(
  name: string,
  selection: Selection,
  runner: Runner,
): Promise<string | undefined> {
  const { hasPassed, failedTitle } = await runner.run(selection, name);
  if (hasPassed) return undefined;
  const control = failedTitle ? { ...selection, titles: [failedTitle] } : selection;
  const id = JSON.stringify([control.spec, control.titles]);
  if (!passedControls.has(id) && !(await runner.run(control)).hasPassed) return undefined;
  passedControls.add(id);
  return failedTitle ?? 'the whole file';
}
