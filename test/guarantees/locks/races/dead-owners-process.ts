import { DataSource, type DataSourceOptions } from 'typeorm';

import type { Lease } from 'nestjs-distributed-lock';
import { typeormStore } from 'nestjs-distributed-lock/typeorm';

import { LATE, Meeting, Party, watch, watching } from './dead-owners-sections.js';
import { Invoice, InvoiceLine, Label } from '../../../support/invoices.js';

const TTL_MS = 2_000;

/** Saves the same invoice in each database, and stops itself just before COMMIT. */
async function run(sources: readonly DataSourceOptions[]): Promise<void> {
  const [ready, still] = [new Meeting(sources.length), new Meeting(sources.length)];
  const stopped = still.complete.then(() => process.kill(process.pid, 'SIGSTOP'));
  const outcomes = sources.map(async (source) => {
    const entities = [Invoice, InvoiceLine, Label];
    const dataSource = await new DataSource({ ...source, entities }).initialize();
    watch(dataSource);
    const party = new Party(dataSource, typeormStore({ dataSource }));
    const watcher = async (sql: string): Promise<void> => {
      if (sql === 'COMMIT') await (still.come(), stopped);
    };
    await party.warmUp();
    const begin = async (lease?: Lease): Promise<void> => {
      await ready.come();
      await lease?.extend(TTL_MS); // not earlier: on a busy machine it would be over before the work begins
    };
    return watching(watcher, () => party.run('save()', 'stopped', LATE, begin)).then(
      () => 'committed',
      () => 'rejected',
    );
  });
  process.stdout.write(JSON.stringify(await Promise.all(outcomes)), () => process.exit(0));
}

await run((JSON.parse(process.argv[2] ?? '') as { sources: readonly DataSourceOptions[] }).sources);
