// Issues the statement of an invoice, for the invoices controller. It shows a fenced write by code that does not hold the lock.
import { Injectable } from '@nestjs/common';
import { InjectRepository } from '@nestjs/typeorm';
import { LockContext, Locked } from 'nestjs-distributed-lock';
import { Repository } from 'typeorm';

import { Invoice } from './invoice.entity.js';
import { StatementRenderer } from './statement-renderer.js';

interface Snapshot {
  readonly invoice: Invoice;
  /** Of the lock under which the invoice was read. */
  readonly token: number;
}

@Injectable()
export class StatementsService {
  constructor(
    @InjectRepository(Invoice) private readonly invoices: Repository<Invoice>,
    private readonly renderer: StatementRenderer,
    private readonly lock: LockContext,
  ) {}

  /**
   * Rendering runs without the lock, so it never delays a payment. If a payment takes the lock meanwhile, the database
   * rejects the statement, which would still call the invoice due.
   *
   * @throws {FencedOutError} the lock has had a newer owner; nothing was stored
   */
  async issue(id: string): Promise<string> {
    const { invoice, token } = await this.snapshot(id);
    const statement = await this.renderer.render(invoice);
    await this.invoices.save({ id, statement }, { data: { expectedLockToken: token } });
    return statement;
  }

  @Locked('invoice:<id>')
  private async snapshot(id: string): Promise<Snapshot> {
    return { invoice: await this.invoices.findOneByOrFail({ id }), token: this.lock.token };
  }
}
