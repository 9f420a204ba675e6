// Moves money between two of the company's accounts, for the bank controller. It shows two locks in one call.
import { ConflictException, Injectable, NotFoundException } from '@nestjs/common';
import { InjectRepository } from '@nestjs/typeorm';
import { Locked, type Attempt } from 'nestjs-distributed-lock';
import { Repository, type EntityManager } from 'typeorm';

import { BankAccount } from './bank-account.entity.js';

@Injectable()
export class TransfersService {
  constructor(@InjectRepository(BankAccount) private readonly accounts: Repository<BankAccount>) {}

  /**
   * `transfer('a', 'b')` and `transfer('b', 'a')` never wait for each other: both take the two locks in the same order.
   *
   * @param attempt of a caller that may retry. With it, a retry after a crash does not move the money again
   * @throws {ConflictException} `from` has too little money
   */
  @Locked(['account:<from>', 'account:<to>'])
  async transfer(from: string, to: string, cents: number, attempt?: Attempt): Promise<void> {
    if (!attempt) return move(this.accounts, from, to, cents);
    await attempt.transaction('transfer', (manager: EntityManager) =>
      move(manager.getRepository(BankAccount), from, to, cents),
    );
  }
}

async function move(
  accounts: Repository<BankAccount>,
  from: string,
  to: string,
  cents: number,
): Promise<void> {
  const payer = await accounts.findOneBy({ id: from });
  const payee = await accounts.findOneBy({ id: to });
  if (!payer || !payee) throw new NotFoundException(`There is no account ${payer ? to : from}.`);
  if (payer.cents < cents) throw new ConflictException(`The account ${from} has too little money.`);
  payer.cents -= cents;
  payee.cents += cents;
  await accounts.save([payer, payee]); // one transaction: both, or none
}
