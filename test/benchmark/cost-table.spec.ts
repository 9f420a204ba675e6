import { execFileSync } from 'node:child_process';

import { REPOSITORY } from '../architecture/repository-files.js';

const PROGRAM = `
  import { costTableOf } from './bench/report/cost-table.mjs';
  process.stdout.write(costTableOf(new Map(JSON.parse(process.argv[1]))));`;

const TABLES = {
  busy: `
| Contender and load | Payments/s | Median, ms | p99, ms |
| **This library**, 10 clients | 50 (40–60) | 100 | 300 (200–400) |
| redis-semaphore, 10 clients | 100 (90–110) | 20 | 1,200 (900–1,300) |`,
  payments: `
| Contender | Requests/s | Ratio | CPU ratio |
| **Steps** | 100 (90–110) | 0.40 (0.30–0.50) | 1.80 |`,
  book: `
| Measure | Ping | Ratio | Its ratio |
| Latency on loopback | 0.1 | 1.50 (1.40–1.60) | 9.00 |
| Latency at a ping of 1 ms | 1.2 | 1.10 | 9.00 |
| Latency at a ping of 5 ms | 5.2 | 0.90 | 9.00 |
| All CPU, 64 clients | | 1.40 | 9.00 |
| Requests/s, 64 clients | | 0.70 | 9.00 |`,
};

function rowsFor(tables: Record<string, string>) {
  const args = ['--input-type=module', '--eval', PROGRAM, JSON.stringify(Object.entries(tables))];
  return execFileSync(process.execPath, args, { cwd: REPOSITORY, encoding: 'utf8' }).split('\n').slice(2);
}

it("begins the README's table with book(), and gives the ratios of all that the page shows", () => {
  expect(rowsFor(TABLES)).toEqual([
    '| `book()` on different loans | 1.50 | 1.40 | 0.70 |',
    '| The same, servers 1 ms away | 1.10 |  |  |',
    '| The same, servers 5 ms away | 0.90 |  |  |',
    '| Payment with steps |  | 1.80 | 0.40 |',
    '| `book()`, 10 clients on one loan, median | 5.00 |  | 0.50 |',
    '| The same, at p99 | 0.25 |  |  |',
  ]);
});

it('gives the range of the runs for code without locks, or their figure if they agree', () => {
  const table = `
| Contender | Requests/s | Ratio | CPU ratio |
| **Guarded** | 400 (390–410) | 0.80 | 1.20 (1.10–1.30) |`;
  expect(rowsFor({ 'no-locks': table })).toEqual([
    '| Read and `save()` without a lock |  | 1.10–1.30 | 0.80 |',
  ]);
});
