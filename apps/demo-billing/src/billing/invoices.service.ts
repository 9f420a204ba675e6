// Creates and voids invoices.
import { ConflictException, Injectable } from '@nestjs/common';
import { InjectRepository } from '@nestjs/typeorm';
import { Locked } from 'nestjs-distributed-lock';
import { Repository } from 'typeorm';

import { Invoice } from './invoice.entity.js';
import { Reservations } from './reservations.js';

type NewInvoice = Pick<Invoice, 'tenant' | 'customer' | 'amountMinor' | 'currency' | 'dueDate'>;

@Injectable()
export class InvoicesService {
  constructor(
    @InjectRepository(Invoice) private readonly invoices: Repository<Invoice>,
    private readonly reservations: Reservations,
  ) {}

  /**
   * It needs no idempotency record: a retry has the same id and data, and gets the invoice that exists.
   *
   * @throws {ConflictException} another invoice has this id
   */
  @Locked('invoice:<id>')
  async create(id: string, fields: NewInvoice): Promise<Invoice> {
    if (!(await this.invoices.existsBy({ id })))
      await this.invoices.insert({ id, ...fields, status: 'READY' });
    const invoice = await this.invoices.findOneBy({ id, ...fields });
    if (!invoice) throw new ConflictException(`Another invoice has the id ${id}.`);
    return invoice;
  }

  /** @throws {ConflictException} the invoice is paid, or a payment has reserved it */
  @Locked('invoice:<id>')
  async void(id: string): Promise<Invoice> {
    if (!(await this.invoices.existsBy({ id, status: 'VOID' }))) {
      await this.reservations.requireDue(this.invoices.manager, id);
      await this.invoices.update({ id }, { status: 'VOID' });
    }
    return this.invoices.findOneByOrFail({ id });
  }
}
