// The application of a README, as source files. It books instalments once, with `book()` behind the README's route.

/** The TypeScript files of that application. It needs `DATABASE_URL`, and the variables of the README. */
export function readmeApplication(readme: string) {
  const blocks = [...readme.matchAll(/^```(?:typescript|ts)\n(.*?)^```$/gms)].map(([, code]) => code);
  const [pay, loans = ''] = blocks.slice(-2);
  const added = (pattern: RegExp) => readme.match(pattern)!.join('\n');
  const guard = readme.includes('DistributedLockTypeOrmModule')
    ? 'DistributedLockTypeOrmModule.forRoot(),'
    : '';
  const main = `
    import { Body, Controller, Headers, Module, Param, ParseIntPipe, Post } from '@nestjs/common';
    import { NestFactory } from '@nestjs/core';
    import { TypeOrmModule } from '@nestjs/typeorm';
    import { DistributedLockTypeOrmModule } from 'nestjs-distributed-lock/typeorm';
    import { EntityManager } from 'typeorm';
    ${added(/(?<=^\+)import .*/gm)}
    import { Instalment, Loan, LoansService } from './loans.js';

    @Controller()
    class AppController {
      constructor(private readonly appService: LoansService) {}
      ${pay}
    }

    @Module({
      imports: [
        ${added(/(?<=^\+) .*/gm)}
        TypeOrmModule.forRoot({ type: 'postgres', url: process.env.DATABASE_URL, entities: [Loan, Instalment], synchronize: true }),
        ${guard}
      ],
      controllers: [AppController],
      providers: [LoansService],
    })
    class AppModule {}

    export async function bookInstalments() {
      const app = await NestFactory.create(AppModule, { logger: false, abortOnError: false, forceCloseConnections: true });
      try {
        await app.listen(0, '127.0.0.1');
        const manager = app.get(EntityManager);
        await manager.insert(Loan, { id: '7', paid: 0 });
        const pay = async (key: string, cents = 50) => {
          const headers = { 'Content-Type': 'application/json', 'Idempotency-Key': key };
          const sent = { method: 'POST', headers, body: JSON.stringify({ cents }) };
          return (await fetch((await app.getUrl()) + '/loans/7/instalments', sent)).status;
        };
        const statuses = [...(await Promise.all([pay('a'), pay('b')])), await pay('a'), await pay('a', 60)];
        const { paid } = await manager.findOneByOrFail(Loan, { id: '7' });
        return { statuses, paid, instalments: await manager.count(Instalment) };
      } finally {
        await app.close();
      }
    }`;
  return [
    { name: 'src/loans.ts', code: loans },
    { name: 'src/main.ts', code: main },
  ];
}

/** What `bookInstalments()` of `src/main.ts` returns: for two payments, a retry, and a retry with another amount. */
export const BOOKED_ONCE = { statuses: [201, 201, 201, 422], paid: 100, instalments: 2 };
