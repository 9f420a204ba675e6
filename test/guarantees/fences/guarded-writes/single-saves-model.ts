// The entities of single-saves.both.spec.ts. `Bill` can be saved without a transaction, and each subclass of `Base` beside it adds one feature.
import {
  AfterUpdate,
  Column,
  Entity,
  ManyToOne,
  PrimaryColumn,
  type Relation,
  UpdateDateColumn,
  VersionColumn,
} from 'typeorm';

import { FencedBy, LockTokenColumn } from 'nestjs-distributed-lock/typeorm';

import { Address, Label } from '../../../support/invoices.js';

export class Base {
  @PrimaryColumn({ type: 'varchar', length: 60 })
  id!: string;

  @Column({ type: 'int', default: 0 })
  paid!: number;

  @LockTokenColumn()
  lockToken!: number;
}

@Entity()
@FencedBy('bill:<id>')
export class Bill extends Base {
  @Column({ type: 'varchar', default: 'READY' })
  status!: string;

  @Column({ type: Date, precision: 3, nullable: true })
  paidAt!: Date | null;

  @Column(() => Address)
  address!: Address;

  @ManyToOne(() => Label)
  label?: Relation<Label>;
}

@Entity()
@FencedBy('bill:<id>')
export class Versioned extends Base {
  @VersionColumn()
  version!: number;

  @UpdateDateColumn()
  updatedAt!: Date;
}

@Entity()
@FencedBy('bill:<id>')
export class WithListener extends Base {
  @AfterUpdate()
  requireCover(): void {
    if (this.paid < 0) throw new RangeError('The bill is overdrawn.');
  }
}

@Entity()
@FencedBy('bill:<id>')
export class WithAccessor extends Base {
  #code = '';

  @Column({ type: 'varchar', default: '' })
  get code(): string {
    return this.#code;
  }

  set code(code: string) {
    this.#code = code.toUpperCase();
  }
}

export const ENTITIES = [Bill, Versioned, WithListener, WithAccessor, Label];
