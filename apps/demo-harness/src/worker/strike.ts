// Injects the planned faults around what the services call, so the services have no code for them.
import type { INestApplicationContext } from '@nestjs/common';
import { getRepositoryToken } from '@nestjs/typeorm';
import { DataSource } from 'typeorm';

import { BankAccount } from '../../../demo-billing/src/bank/bank-account.entity.js';
import { Invoice } from '../../../demo-billing/src/billing/invoice.entity.js';
import { ReceiptMailer } from '../../../demo-billing/src/billing/receipt-mailer.js';
import { PaymentGateway } from '../../../demo-billing/src/gateway/payment-gateway.js';
import type { Step } from '../faults/fault-plan.js';
import type { FaultPoints } from './fault-points.js';

type Calls = Record<string, (...args: unknown[]) => Promise<unknown>>;

export function strikeAround(app: INestApplicationContext, faults: FaultPoints): void {
  const invoices = app.get<Calls>(getRepositoryToken(Invoice), { strict: false });
  const accounts = app.get<Calls>(getRepositoryToken(BankAccount), { strict: false });
  const gateway = app.get<Calls>(PaymentGateway, { strict: false });
  const mailer = app.get<Calls>(ReceiptMailer, { strict: false });
  const around = (target: Calls, name: string, before: Step | null, after: Step | null): void => {
    const call = target[name]?.bind(target);
    target[name] = async (...args) => {
      if (before) await faults.reached(before);
      const result = await call?.(...args);
      if (after) await faults.reached(after);
      return result;
    };
  };
  around(invoices, 'findOneByOrFail', null, 'after-read');
  around(gateway, 'charge', 'before-charge', 'after-charge');
  around(mailer, 'send', 'after-save', null);
  around(accounts, 'findOneBy', null, 'in-transfer');

  // The booking's transaction begins after the lease check, so only the database can reject it.
  app.get(DataSource, { strict: false }).subscribers.push({
    beforeTransactionStart: () => faults.reached('before-write'),
  });
}
