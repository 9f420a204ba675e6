// A replica with the README's `book()` on PostgreSQL. The spec writes the entry file, which passes the README's classes.
import type { Type } from '@nestjs/common';
import { TypeOrmModule } from '@nestjs/typeorm';
import { DataSource } from 'typeorm';

import { LOAN_IDS } from './loans.js';
import { serve } from './shop.js';

interface Readme {
  readonly Loan: Type;
  readonly Instalment: Type;
  readonly LoansService: Parameters<typeof serve>[0]['service'];
}

export function serveReadme({ Loan, Instalment, LoansService }: Readme): void {
  let database: DataSource;
  serve({
    service: LoansService,
    imports: ({ ledger: url }) => [
      TypeOrmModule.forRoot({ type: 'postgres', url, entities: [Loan, Instalment], synchronize: true }),
    ],
    async onOpen(_, app) {
      database = app.get(DataSource);
      if (!(await database.manager.exists(Loan)))
        await database.manager.insert(
          Loan,
          LOAN_IDS.map((id) => ({ id, paid: 0 })),
        );
    },
    // The payment is then booked, and its record has no result.
    dieInWork: () =>
      void database.subscribers.push({
        afterTransactionCommit: () => void process.kill(process.pid, 'SIGKILL'),
      }),
  });
}
