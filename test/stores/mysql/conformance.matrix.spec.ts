import { typeormStore } from 'nestjs-distributed-lock/typeorm';
import type { DataSource } from 'typeorm';

import { describeOnMySqlKin } from '../../support/servers/index.js';
import { useLeaseTable } from '../lease-table.js';
import { itConforms } from '../run-conformance.js';

describeOnMySqlKin('the lease table on', ({ kind, start }) => {
  let dataSource: DataSource;
  const table = useLeaseTable(start, { type: kind }, (connected) => (dataSource = connected));

  itConforms(() => ({ ...table, connect: async () => typeormStore({ dataSource }) }));
});
