import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { join } from 'node:path';
import { explore, shrink } from './explore.js';
import { bundleWorld, loadWorld } from './load-world.js';
import { MISTAKES } from './mistakes.js';
import { timelineOf } from './timeline.js';

const REPOSITORY = join(import.meta.dirname, '..');
const LEAST_EVENTS = 2_000_000;
const LIMIT_MS = 600_000;

async function simulate(...options: string[]): Promise<{ code: unknown; output: string }> {
  const script = join(REPOSITORY, 'scripts/simulate.mjs');
  const child = spawn(process.execPath, [script, ...options], { stdio: ['ignore', 'pipe', 'inherit'] });
  let output = '';
  child.stdout.on('data', (chunk) => (output += String(chunk)));
  const [code] = await once(child, 'close');
  return { code, output };
}

describe('the simulated world', () => {
  it(
    'sees two million events, one in fifty of them a fault, and no broken promise',
    async () => {
      const { code, output } = await simulate('--events', String(LEAST_EVENTS), '--seed', '2');
      const [, events, faults] = [...output.matchAll(/(\d+) events, (\d+) faults/g)].at(-1) ?? [];
      expect(output).not.toContain('Broken promise');
      expect(Number(events)).toBeGreaterThanOrEqual(LEAST_EVENTS);
      expect(Number(faults) / Number(events)).toBeGreaterThan(1 / 50);
      expect(code).toBe(0);
    },
    LIMIT_MS,
  );

  it('shrinks what it finds to a story that a person can read', async () => {
    const mistake = MISTAKES.find(({ rule }) => rule === 'a renewal without a response moves no deadline');
    if (!mistake) throw new Error('This mistake is not in the list any more.');
    const broken = loadWorld(await bundleWorld([mistake]));
    const { finding } = explore(broken, 1, ({ stories }) => stories > 500);
    if (!finding) throw new Error('Nothing was found.');
    const shortest = shrink(broken, finding);
    const timeline = timelineOf(broken, shortest);
    expect(shortest.only?.length).toBeLessThanOrEqual(4);
    expect(timeline.split('\n').length).toBeLessThan(100);
    expect(timeline).toContain(`Broken promise: ${finding.promise}.`);
  });
});
