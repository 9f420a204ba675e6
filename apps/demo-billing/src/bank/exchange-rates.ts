// Leader election. One replica reads exchange rates, and another takes over when it dies or is paused.
import { setTimeout as sleep } from 'node:timers/promises';

import { Inject, Injectable } from '@nestjs/common';
import { InjectRepository } from '@nestjs/typeorm';
import { Leading, Lease, LockService } from 'nestjs-distributed-lock';
import { Repository } from 'typeorm';

import { appConfig, type AppConfig } from '../config/app.config.js';
import { Rate } from './rate.entity.js';

@Injectable()
export class ExchangeRates {
  constructor(
    @InjectRepository(Rate) private readonly rates: Repository<Rate>,
    @Inject(appConfig.KEY) private readonly config: AppConfig,
    private readonly locks: LockService,
  ) {}

  @Leading('exchange rates')
  async read({ signal }: Lease): Promise<void> {
    while (!signal.aborted) {
      await this.rates.insert({ dollarsForOneEuro: currentRate(), readBy: this.locks.name });
      // It rejects only when the signal aborts, which also ends the loop.
      await sleep(this.config.rateIntervalMs, undefined, { signal }).catch(() => undefined);
    }
  }
}

/** Stands for the feed of a bank. */
function currentRate(): number {
  return 1.1 + Math.random() / 100;
}
