import { existsSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';

import { planFaults } from '../../apps/demo-harness/src/faults/fault-plan.js';
import { anyRuns, descendants } from '../support/servers/process-tree.mjs';
import { COMPILE_TIMEOUT_MS, compileDemo, SAMPLE, withDemo, withLongLeaseDemo } from './demo-run.js';
import { expectDuplicatesToBeReplayed, expectToAddUp } from './expect-account.js';

/** Seconds, and minutes on a busy machine. */
const RUN_TIMEOUT_MS = 600_000;
/** Among so many there are three pauses, two kills, and two timeouts each before and after the charge. */
const NINE = Array.from({ length: 9 }, (_, i) => `INV-${i}`);
const header = 'id,tenant,customer,amount,currency,due_date\n';

describe('the demo on embedded SQLite', () => {
  const folder = mkdtempSync(join(tmpdir(), 'demo-spec-'));
  beforeAll(() => compileDemo(), COMPILE_TIMEOUT_MS);
  afterAll(() => rmSync(folder, { recursive: true }));

  const fileOf = (ids: readonly string[]): string => {
    const file = join(folder, 'few.csv');
    writeFileSync(file, header + ids.map((id) => `${id},t,c,1.00,EUR,2025-01-01\n`).join(''));
    return file;
  };

  it(
    'charges the sample once while each message comes twice and workers are paused, killed and left without responses',
    () =>
      withLongLeaseDemo(['--json', '--seed', '20'], async (run) => {
        await expectToAddUp(run, SAMPLE);
        expectDuplicatesToBeReplayed(run, 12);
        const { pauses, kills, staleWritesRejected, duplicatesPrevented, takeOvers } = run.account;
        expect({ pauses, kills }).toEqual({ pauses: 12, kills: 6 });
        expect(run.account).toMatchObject({
          timeoutsBeforeCharge: 8,
          timeoutsAfterCharge: 8,
          clientsGone: 12,
        });
        expect(run.account.recovered).toBeGreaterThanOrEqual(12);
        // Two pauses each before the token is read, before the call is sent and before the invoice is saved.
        expect(staleWritesRejected).toBeGreaterThanOrEqual(4);
        // Eight lost responses and a kill between charge and save, at the least.
        expect(duplicatesPrevented).toBeGreaterThanOrEqual(9);
        expect(takeOvers).toBeGreaterThanOrEqual(8);
        // Whatever struck an invoice, and each lost response, leaves a payment that has to be retried. Three strikes meet a transfer.
        expect(run.account.furtherAttempts).toBeGreaterThanOrEqual(pauses + kills - 3 + 8);
        // Beside the invoices: transfers, a report each night, and a leader who was paused or killed.
        const { transfers, accountsCents, reports, nights, leaders } = run.account;
        expect(accountsCents).toBe(6_000_000);
        expect([nights, nights - 1]).toContain(reports); // one may be due when the run ends
        expect(transfers).toBeGreaterThan(50);
        expect(new Set(leaders).size).toBeGreaterThan(1);
        expect(run.stdout).toMatch(
          /[1-9]\d* by the lease check, [1-9]\d* by the database, [1-9]\d* by the gateway/,
        );
      }),
    RUN_TIMEOUT_MS,
  );

  it(
    'uses one SQLite file for one run after the other, and leaves what else is in it alone',
    async () => {
      const file = join(folder, 'invoices.db');
      const input = fileOf(NINE);
      const args = [
        '--input',
        input,
        '--store',
        `sqlite:${file}`,
        '--faults',
        'none',
        '--workers',
        '2',
        '--json',
      ];
      for (let turn = 0; turn < 2; turn += 1) await withDemo(args, (run) => expectToAddUp(run, input));
      expect(existsSync(file)).toBe(true);
    },
    2 * RUN_TIMEOUT_MS,
  );

  it(
    'shows, counts and names the double charges of a bare TTL lock',
    () =>
      withDemo(
        ['--unsafe', '--input', fileOf(NINE), '--faults', 'pause', '--seed', '3', '--json'],
        async (run) => {
          expect(await run.exited()).toBe(1);
          const { invoices, charges, doubleCharges, ok } = run.account;
          expect(ok).toBe(false);
          expect(doubleCharges).toBeGreaterThanOrEqual(1);
          expect(charges).toBe(invoices + doubleCharges);
          const named = run.stdout.match(/^invoice .+ was charged \d+ times$/gm) ?? [];
          expect(named.length).toBeGreaterThanOrEqual(1);
          expect(named.length).toBeLessThanOrEqual(doubleCharges);
        },
      ),
    RUN_TIMEOUT_MS,
  );

  it(
    'charges again without the library where a client retries after the charge, and books nothing where none does',
    () => {
      const { lostResponses, lostRequests, neverRetried } = planFaults(9, NINE, 'all');
      const [unbooked, twice] = lostResponses;
      const [uncharged] = lostRequests;
      expect([unbooked, twice, uncharged].map((id) => neverRetried.has(id!))).toEqual([true, false, true]);
      return withDemo(['--unsafe', '--input', fileOf(NINE), '--seed', '9', '--json'], async (run) => {
        expect(await run.exited()).toBe(1);
        expect(run.stdout).toMatch(new RegExp(`^invoice ${twice} was charged [2-9] times$`, 'm'));
        expect(run.stdout).toContain(`invoice ${unbooked} was charged, and is READY in the database`);
        expect(run.stdout).toContain(`invoice ${uncharged} was never charged`);
        expect(run.account).toMatchObject({ replayed: 0, recovered: 0, verdict: 'money-wrong' });
      });
    },
    RUN_TIMEOUT_MS,
  );

  it(
    'measures the same faults without the library, shows both results, and then takes checkouts and payouts',
    () =>
      withDemo(['--input', fileOf(NINE), '--seed', '9'], async (run) => {
        expect([await run.exited(), run.litter]).toEqual([0, []]);
        for (const damage of ['charged more than once', 'charged, but not booked', 'never charged']) {
          expect(run.stdout).toMatch(new RegExp(`^  invoices ${damage} +0 +[1-9]$`, 'm'));
        }
        expect(run.stdout).toMatch(/16 hosted checkouts and 8 payouts[^]*These add up too/);
      }),
    2 * RUN_TIMEOUT_MS,
  );

  it(
    'leaves neither processes nor files behind when it is interrupted, not even a stopped worker',
    () =>
      withDemo(['--faults', 'pause', '--seed', '4'], async (run) => {
        await run.underWay();
        const children = descendants(run.pid);
        expect(children.length).toBeGreaterThanOrEqual(5);
        run.signal('SIGINT');
        expect(await run.exited()).toBe(130);
        expect(anyRuns(children)).toBe(false);
        expect(run.litter).toEqual([]);
        expect(run.stdout).toBe('');
      }),
    RUN_TIMEOUT_MS,
  );

  it.each([
    ['an empty file', '', '1:1: the file is empty'],
    [
      'a negative amount',
      `${header}A,t,c,-1.00,EUR,2025-01-01\n`,
      '2:7: amount "-1.00" is not more than zero',
    ],
    ['a quote that never closes', `${header}A,"t,c,1.00,EUR,2025-01-01\n`, '2:3: the quote that opens here'],
  ])('rejects %s in one line, and charges nothing', async (_, content, message) => {
    const file = join(folder, 'bad.csv');
    writeFileSync(file, content);
    await withDemo(['--input', file], async (run) => {
      expect(await run.exited()).toBe(2);
      expect(run.stderr).toMatch(/^[^\n]+\n$/);
      expect(run.stderr).toContain(`${file}:${message}`);
      expect(run.stdout).toBe('');
      expect(run.litter).toEqual([]);
    });
  });

  it.each([
    [['--worker', '2'], "Unknown option '--worker'"],
    [['--workers', '0'], '--workers "0" is not a whole number from 1 to 32'],
    [['--store', 'oracle://localhost/db'], 'is not a store. Write sqlite:PATH'],
    [
      ['--store', 'redis://127.0.0.1:1'],
      'the store cannot be used: Redis at redis://127.0.0.1:1 is unavailable: connect ECONNREFUSED 127.0.0.1:1; check',
    ],
  ])('rejects %j in one line', async (args, message) => {
    await withDemo(args, async (run) => {
      expect(await run.exited()).toBe(2);
      expect(run.stderr).toMatch(/^[^\n]+\n$/);
      expect(run.stderr).toContain(message);
      expect(run.litter).toEqual([]);
    });
  });

  it('does not touch a file of the user that is no database', async () => {
    const file = join(folder, 'letter.txt');
    writeFileSync(file, 'Dear Sir or Madam, this is not a database but a letter.\n'.repeat(100));
    const before = readFileSync(file);
    await withDemo(['--store', `sqlite:${file}`], async (run) => {
      expect(await run.exited()).toBe(2);
      expect(run.stderr).toMatch(
        /^the store cannot be used: [^\n]*not a database[^\n]*; check --store, or omit it\n$/,
      );
    });
    expect(readFileSync(file)).toEqual(before);
  });
});
