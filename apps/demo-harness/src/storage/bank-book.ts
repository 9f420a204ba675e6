import type { DataSource } from 'typeorm';

import { BankAccount } from '../../../demo-billing/src/bank/bank-account.entity.js';
import { Rate } from '../../../demo-billing/src/bank/rate.entity.js';
import { Report } from '../../../demo-billing/src/bank/report.entity.js';
import { NIGHT_SECONDS } from '../application/app-options.js';

/** The state of the bank, read only from its tables. */
export interface BankStatement {
  readonly accounts: readonly { readonly id: string; readonly cents: number }[];
  readonly transfers: number;
  readonly reports: Reports;
  /** Of the leader, in the order in which they began. */
  readonly terms: readonly Term[];
}

interface Reports {
  readonly written: number;
  /** Runs beyond the first one of a night. */
  readonly repeated: number;
  /** Nights from the first report to the last. */
  readonly nights: number;
  /** The sum of all accounts, by the report that has the least, and by the one that has the most. */
  readonly leastCents: number;
  readonly mostCents: number;
  /** Who has written the last ones, the newest first. */
  readonly latestBy: readonly string[];
}

interface Term {
  readonly leader: string;
  readonly token: number;
  /** The first and the last row that was written in it. */
  readonly firstRow: number;
  readonly lastRow: number;
}

const LATEST = 12;

export async function clearJobs(database: DataSource): Promise<void> {
  await database.getRepository(Report).clear();
  await database.getRepository(Rate).clear();
}

export async function readBank(database: DataSource): Promise<BankStatement> {
  const accounts = await database.getRepository(BankAccount).find({ order: { id: 'ASC' } });
  const writes = accounts.reduce((sum, { version }) => sum + version - 1, 0);
  return {
    accounts: accounts.map(({ id, cents }) => ({ id, cents })),
    transfers: writes / 2,
    reports: await readReports(database),
    terms: await readTerms(database),
  };
}

async function readReports(database: DataSource): Promise<Reports> {
  const reports = database.getRepository(Report);
  const row = await reports
    .createQueryBuilder('report')
    .select('COUNT(*)', 'written')
    .addSelect('SUM(report.version)', 'runs')
    .addSelect('MIN(report.night)', 'first_night')
    .addSelect('MAX(report.night)', 'last_night')
    .addSelect('MIN(report.cents)', 'least')
    .addSelect('MAX(report.cents)', 'most')
    .getRawOne<Record<string, string | null>>();
  const { written, runs, first_night: first, last_night: last, least, most } = row ?? {};
  const latest = await reports.find({ select: { writtenBy: true }, order: { night: 'DESC' }, take: LATEST });
  return {
    written: Number(written),
    repeated: Number(runs) - Number(written),
    nights: first && last ? (Date.parse(last) - Date.parse(first)) / (NIGHT_SECONDS * 1_000) + 1 : 0,
    leastCents: Number(least),
    mostCents: Number(most),
    latestBy: latest.map(({ writtenBy }) => writtenBy),
  };
}

async function readTerms(database: DataSource): Promise<Term[]> {
  const rows = await database
    .getRepository(Rate)
    .createQueryBuilder('rate')
    .select('rate.lockToken', 'token')
    .addSelect('rate.readBy', 'leader')
    .addSelect('MIN(rate.id)', 'first_row')
    .addSelect('MAX(rate.id)', 'last_row')
    .groupBy('rate.lockToken')
    .addGroupBy('rate.readBy')
    .orderBy('first_row')
    .getRawMany<{ leader: string; token: string; first_row: string; last_row: string }>();
  return rows.map(({ leader, token, first_row, last_row }) => ({
    leader,
    token: Number(token),
    firstRow: Number(first_row),
    lastRow: Number(last_row),
  }));
}
