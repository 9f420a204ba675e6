// npm run test:ifs [-- [--resume] FILE[:LINE]…]: disables each `if` of the folders in source-ifs.cjs once, and expects a test to fail.
// It takes the tests from the records of `npm run test:coverage`.
import { join } from 'node:path';

import { ACCEPTED_SHORTCUTS } from './accepted-shortcuts.js';
import { type Candidate, candidates } from './candidates.js';
import { Runner } from './runner.js';
import { SavedFindings } from './saved-findings.js';
import { type Finding, type Run, searchSpec, verdictOf } from './search.js';
import { placesOf } from './shortcut-places.js';

const RUNS_AT_ONCE = Number(process.env.RUNS_AT_ONCE ?? 2);
/** Hundreds of specs reach some checks. The search for a failing test ends after this many. */
const SPECS_PER_IF = Number(process.env.SPECS_PER_IF ?? Infinity);

const args = process.argv.slice(2);
const places = args.filter((arg) => arg !== '--resume').map((arg) => (/:\d+$/.test(arg) ? `${arg}:` : arg));
const accepted = new Set(placesOf(ACCEPTED_SHORTCUTS));
const selected = inOrderOfPlaces(await candidates());
if (selected.length === 0) throw new Error(`The tested folders have no \`if\` at ${places.join(', ')}.`);

const waiting = selected.filter(({ name }) => !accepted.has(name));
const counts = { found: 0, accepted: selected.length - waiting.length, survived: 0, unclear: 0 };
const saved = new SavedFindings({ isResumed: args.includes('--resume') });
await Promise.all(Array.from({ length: RUNS_AT_ONCE }, disableWaitingIfs));
console.log(
  `${counts.found} of ${selected.length} found, ${counts.accepted} accepted, ${counts.survived} survived, ${counts.unclear} could not tell`,
);
process.exitCode = counts.survived + counts.unclear > 0 ? 1 : 0;

function inOrderOfPlaces(all: Candidate[]): Candidate[] {
  if (places.length === 0) return all;
  return [...new Set(places.flatMap((place) => all.filter(({ name }) => name.includes(place))))];
}

async function disableWaitingIfs(): Promise<void> {
  const runner = new Runner(join(import.meta.dirname, 'worker.cjs'));
  const run: Run = (selection, disabled) => runner.run(selection, disabled);
  for (let candidate = waiting.shift(); candidate; candidate = waiting.shift()) {
    const findings = await findingsOn(candidate, run);
    const verdict = verdictOf(findings);
    counts[verdict] += 1;
    console.log(describe(candidate, verdict, findings));
  }
  runner.close();
}

type SpecFinding = Finding & { readonly spec: string };

async function findingsOn(candidate: Candidate, run: Run): Promise<SpecFinding[]> {
  const findings: SpecFinding[] = [];
  const untried = candidate.selections.filter((selection) => {
    const finding = saved.get(candidate, selection);
    if (finding) findings.push({ ...finding, spec: selection.spec });
    return !finding;
  });
  for (const selection of untried) {
    if (verdictOf(findings) === 'found' || findings.length >= SPECS_PER_IF) break;
    const finding = await searchSpec(run, selection, candidate.name);
    saved.add(candidate, selection, finding);
    findings.push({ ...finding, spec: selection.spec });
  }
  return findings;
}

function describe(
  { name, code, selections }: Candidate,
  verdict: Finding['kind'],
  findings: readonly SpecFinding[],
): string {
  const finding = findings.find(({ kind }) => kind === verdict);
  const tried = `in ${findings.length} of ${selections.length} specs`;
  if (finding?.kind === 'found') return `found ${name} by ${finding.spec}: ${finding.title}`;
  if (finding?.kind === 'unclear')
    return `COULD NOT TELL ${name} ${tried}. This also fails with the \`if\`, or only sometimes: ${finding.spec}: ${finding.title}`;
  return `SURVIVED ${name} ${tried}: ${code}`;
}
