// Written against 1.4, and only compiled: see programs.full.spec.ts. Do not adapt it to a later release.
// That release added no type, so this is the review of its README, with the token as a number.
import { Injectable } from '@nestjs/common';
import { LockContext, Locked } from 'nestjs-distributed-lock';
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
export class ReviewsService {
  constructor(
    private readonly manager: EntityManager,
    private readonly lock: LockContext,
  ) {}

  @Locked('loan:<id>')
  async review(id: string): Promise<{ paid: number; token: number | undefined }> {
    const { paid } = await this.manager.findOneByOrFail(Loan, { id });
    return { paid, token: this.lock.token };
  }

  async correct(id: string, paid: number, expectedLockToken: number) {
    await this.manager.save(Loan, { id, paid }, { data: { expectedLockToken } });
  }

  async reset(id: string, token: number) {
    await withExpectedLockToken({ [`loan:${id}`]: token }, () => this.manager.update(Loan, id, { paid: 0 }));
  }
}
