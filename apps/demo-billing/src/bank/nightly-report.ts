// A scheduled job. Every replica has the schedule, and one of them writes the report. If all are down at
// midnight, the first one that boots before 06:00 writes it. The dashboard shows the job, and can repeat a failed run.
import { Injectable } from '@nestjs/common';
import { Cron, CronExpression } from '@nestjs/schedule';
import { InjectRepository } from '@nestjs/typeorm';
import { Locked, LockService } from 'nestjs-distributed-lock';
import { Repository } from 'typeorm';

import { envText } from '../config/environment.js';
import { BankAccount } from './bank-account.entity.js';
import { Report } from './report.entity.js';

@Injectable()
export class NightlyReport {
  constructor(
    @InjectRepository(BankAccount) private readonly accounts: Repository<BankAccount>,
    @InjectRepository(Report) private readonly reports: Repository<Report>,
    private readonly locks: LockService,
  ) {}

  @Cron(envText('REPORT_CRON') ?? CronExpression.EVERY_DAY_AT_MIDNIGHT)
  @Locked('nightly report', { catchUpMs: 6 * 3_600_000, onCrash: 'rerun' }) // a repeat overwrites the same row
  async write(night: Date): Promise<void> {
    const cents = (await this.accounts.find()).reduce((sum, account) => sum + account.cents, 0);
    await this.reports.save({ night: night.toISOString(), cents, writtenBy: this.locks.name });
  }
}
