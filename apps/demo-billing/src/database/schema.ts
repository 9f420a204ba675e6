// The entities and migrations of the application, as options of a DataSource.
import { BankAccount } from '../bank/bank-account.entity.js';
import { Rate } from '../bank/rate.entity.js';
import { Report } from '../bank/report.entity.js';
import { Invoice } from '../billing/invoice.entity.js';
import { CreateBilling1767225600000 } from './migrations/1767225600000-create-billing.js';
import { AddLocks1767312000000 } from './migrations/1767312000000-add-locks.js';
import { AddStepsAndRefunds1767398400000 } from './migrations/1767398400000-add-steps-and-refunds.js';

export const SCHEMA = {
  entities: [Invoice, BankAccount, Report, Rate],
  migrations: [CreateBilling1767225600000, AddLocks1767312000000, AddStepsAndRefunds1767398400000],
  migrationsTableName: 'demo_billing_migration',
};
