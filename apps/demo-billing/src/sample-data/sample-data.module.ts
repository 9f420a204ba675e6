// Fills an empty database from a CSV file, so that there is something to pay. Your application does not need this folder.
import { Module } from '@nestjs/common';
import { TypeOrmModule } from '@nestjs/typeorm';

import { Invoice } from '../billing/invoice.entity.js';
import { SampleInvoices } from './sample-invoices.js';

@Module({ imports: [TypeOrmModule.forFeature([Invoice])], providers: [SampleInvoices] })
export class SampleDataModule {}
