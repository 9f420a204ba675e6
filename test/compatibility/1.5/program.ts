// Written against 1.5, and only compiled: see programs.full.spec.ts. Do not adapt it to a later release.
// That release accepts a token as decimal text, as a form sends it.
import { Injectable } from '@nestjs/common';
import { FencedBy, LockTokenColumn, withExpectedLockToken } from 'nestjs-distributed-lock/typeorm';
import { Column, Entity, EntityManager, PrimaryColumn } from 'typeorm';

@Entity()
@FencedBy('loan:<id>')
export class Loan {
  @PrimaryColumn() id!: string;
  @Column() paid!: number;
  @LockTokenColumn() lockToken?: number;
}

@Injectable()
export class CorrectionsService {
  constructor(private readonly manager: EntityManager) {}

  async correct(id: string, paid: number, expectedLockToken: number | string) {
    await this.manager.save(Loan, { id, paid }, { data: { expectedLockToken } });
  }

  async reset(id: string, token: string) {
    await withExpectedLockToken({ [`loan:${id}`]: token }, () => this.manager.update(Loan, id, { paid: 0 }));
  }
}
