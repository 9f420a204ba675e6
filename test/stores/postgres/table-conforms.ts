import { typeormStore } from 'nestjs-distributed-lock/typeorm';
import type { DataSource } from 'typeorm';

import { describeWithServers, startPostgres } from '../../support/servers/index.js';
import { useLeaseTable } from '../lease-table.js';
import { itConforms } from '../run-conformance.js';

/** @param options server settings for each session */
export function tableConforms(title: string, options: string): void {
  describeWithServers(['postgres'], 'the lease table on PostgreSQL', () => {
    describe(title, () => {
      let dataSource: DataSource;
      const table = useLeaseTable(
        startPostgres,
        { type: 'postgres', extra: { options } },
        (connected) => (dataSource = connected),
      );

      itConforms(() => ({ ...table, connect: async () => typeormStore({ dataSource }) }));
    });
  });
}
