import { Controller, Inject, Injectable, Param, Post } from '@nestjs/common';
import { CommandBus, CommandHandler, type ICommandHandler } from '@nestjs/cqrs';
import { InjectRepository } from '@nestjs/typeorm';
import { Queue } from 'bullmq';
import { ClsService } from 'nestjs-cls';
import { InjectPinoLogger, PinoLogger } from 'nestjs-pino';
import { Column, Entity, PrimaryColumn, PrimaryGeneratedColumn, Repository } from 'typeorm';
import { Transactional } from 'typeorm-transactional';

import { CurrentLease, Idempotent, IdempotencyKey, Lease, Locked } from 'nestjs-distributed-lock';
import { FencedBy, LockTokenColumn } from 'nestjs-distributed-lock/typeorm';

@Entity()
@FencedBy('invoice:<id>')
export class Invoice {
  @PrimaryColumn({ type: 'varchar' })
  id!: string;

  @Column({ type: 'varchar', default: 'OPEN' })
  status!: 'OPEN' | 'CHARGED' | 'BOOKED';

  @LockTokenColumn()
  lockToken!: number;
}

/** What was done, a row for each time. */
@Entity()
export class Effect {
  @PrimaryGeneratedColumn()
  nr!: number;

  @Column({ type: 'varchar' })
  invoice!: string;

  @Column({ type: 'varchar' })
  what!: 'charge' | 'book';

  @Column({ type: 'varchar' })
  tenant!: string;

  @Column({ type: 'bigint' })
  token!: string;
}

export class ChargeInvoice {
  constructor(readonly id: string) {}
}

@CommandHandler(ChargeInvoice)
export class ChargeInvoiceHandler implements ICommandHandler<ChargeInvoice> {
  constructor(
    @InjectRepository(Invoice) private readonly invoices: Repository<Invoice>,
    @InjectRepository(Effect) private readonly effects: Repository<Effect>,
    @InjectPinoLogger(ChargeInvoiceHandler.name) private readonly logger: PinoLogger,
    private readonly cls: ClsService,
  ) {}

  @Locked('invoice:<command.id>')
  @Transactional()
  async execute(command: ChargeInvoice, @CurrentLease() lease?: Lease): Promise<string> {
    const invoice = await this.invoices.findOneByOrFail({ id: command.id });
    if (invoice.status !== 'OPEN') return 'charged before';
    const effect = { invoice: invoice.id, tenant: this.cls.get<string>('tenant'), token: `${lease?.token}` };
    await this.effects.insert({ ...effect, what: 'charge' });
    await this.invoices.save({ ...invoice, status: 'CHARGED' });
    this.logger.info({ invoice: invoice.id }, 'charged');
    return 'charged';
  }
}

@Controller('invoices')
export class Invoices {
  constructor(
    private readonly commands: CommandBus,
    @Inject('bookings') private readonly bookings: Queue<Booking>,
    private readonly cls: ClsService,
  ) {}

  @Post(':id/charge')
  @Idempotent()
  async charge(@Param('id') id: string, @IdempotencyKey() key?: string): Promise<object> {
    const result = await this.commands.execute<ChargeInvoice, string>(new ChargeInvoice(id));
    await this.bookings.add('book', { id, tenant: this.cls.get<string>('tenant') }, { jobId: key });
    return { id, result };
  }
}

export interface Booking {
  readonly id: string;
  readonly tenant: string;
}

/** The second half, in whichever process takes the job. */
@Injectable()
export class Bookings {
  constructor(
    @InjectRepository(Invoice) private readonly invoices: Repository<Invoice>,
    @InjectRepository(Effect) private readonly effects: Repository<Effect>,
    @InjectPinoLogger(Bookings.name) private readonly logger: PinoLogger,
  ) {}

  @Locked('invoice:<booking.id>')
  @Transactional()
  async book(booking: Booking, @CurrentLease() lease?: Lease): Promise<void> {
    const invoice = await this.invoices.findOneByOrFail({ id: booking.id });
    if (invoice.status !== 'CHARGED') return;
    await this.effects.insert({
      invoice: invoice.id,
      what: 'book',
      tenant: booking.tenant,
      token: `${lease?.token}`,
    });
    await this.invoices.save({ ...invoice, status: 'BOOKED' });
    this.logger.info({ invoice: invoice.id }, 'booked');
  }
}
