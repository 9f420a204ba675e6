import type { INestApplicationContext } from '@nestjs/common';
import { getRepositoryToken } from '@nestjs/typeorm';
import { DataSource } from 'typeorm';

import { BankAccount } from '../../../demo-billing/src/bank/bank-account.entity.js';
import { Invoice } from '../../../demo-billing/src/billing/invoice.entity.js';
import type { Step } from '../faults/fault-plan.js';
import { PayoutGateway } from '../../../demo-billing/src/gateway/payout-gateway.js';
import type { FaultPoints } from './fault-points.js';

type Calls = Record<string, (...args: unknown[]) => Promise<unknown>>;

/** Puts the planned faults around what the services call. So these are written as any others. */
export function strikeAround(app: INestApplicationContext, faults: FaultPoints): void {
  const invoices = app.get<Calls>(getRepositoryToken(Invoice), { strict: false });
  const accounts = app.get<Calls>(getRepositoryToken(BankAccount), { strict: false });
  const gateway = app.get<Calls>(PayoutGateway, { strict: false });
  const around = (target: Calls, name: string, before: Step | null, after: Step): void => {
    const call = target[name]?.bind(target);
    target[name] = async (...args) => {
      if (before) await faults.reached(before);
      const result = await call?.(...args);
      await faults.reached(after);
      return result;
    };
  };
  around(invoices, 'findOneByOrFail', null, 'after-read');
  around(gateway, 'send', 'before-charge', 'after-charge');
  around(invoices, 'update', null, 'after-save');
  around(accounts, 'findOneByOrFail', null, 'in-transfer');

  // TypeORM calls this after the guard's last lease check, right before the statement goes to the driver.
  const dataSource = app.get(DataSource, { strict: false });
  const invoiceUpdate = new RegExp(`^UPDATE \\S*${dataSource.getMetadata(Invoice).tableName}`);
  dataSource.subscribers.push({
    beforeQuery: ({ query }) => (invoiceUpdate.test(query) ? faults.reached('before-write') : undefined),
  });
}
