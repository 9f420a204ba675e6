// Entities with each kind of relation and column that a result may contain.
import { Exclude } from 'class-transformer';
import { Decimal } from 'decimal.js';
import { FencedBy, LockTokenColumn } from 'nestjs-distributed-lock/typeorm';
import {
  ChildEntity,
  Column,
  Entity,
  JoinTable,
  ManyToMany,
  ManyToOne,
  OneToMany,
  PrimaryColumn,
  TableInheritance,
  type DataSource,
  type Relation,
} from 'typeorm';

export class Address {
  @Column('varchar') city!: string;
}

@Entity('customer')
@TableInheritance({ column: { type: 'varchar', name: 'kind' } })
export class Customer {
  @PrimaryColumn('int') id!: number;
  @Exclude() @Column('varchar') password: string = 'unset';
  @Column(() => Address) address!: Address;
}

@ChildEntity('company')
class Company extends Customer {}

@Entity('tag')
export class Tag {
  @PrimaryColumn('varchar') name!: string;
}

const decimals = { to: (value?: Decimal) => value?.toFixed(), from: (text: string) => new Decimal(text) };

@Entity('purchase')
export class Purchase {
  @PrimaryColumn('int') id!: number;
  @Column('varchar', { transformer: decimals }) total!: Decimal;
  @Column('simple-json') details!: object;
  @Column(Date) createdAt!: Date;
  @ManyToOne(() => Customer) customer!: Relation<Customer>;
  @OneToMany(() => Line, (line) => line.purchase, { cascade: true }) lines!: Line[];
  @ManyToMany(() => Tag, { lazy: true }) @JoinTable() declare tags: Promise<Tag[]>;

  isLarge() {
    return this.total.greaterThan(100);
  }
}

@Entity('line')
export class Line {
  @PrimaryColumn('int') id!: number;
  @ManyToOne(() => Purchase, (purchase) => purchase.lines) purchase!: Relation<Purchase>;
}

@Entity('wallet')
@FencedBy('wallet:<id>')
export class Wallet {
  @PrimaryColumn('int') id!: number;
  @Column('int') balance!: number;
  @Column('varchar') owner!: string;
  @LockTokenColumn() lockToken!: number;
}

export const ENTITIES = [Customer, Company, Tag, Purchase, Line];

/** Saves a purchase whose lines refer back to it. */
export async function savePurchase({ manager }: DataSource, id: number): Promise<Purchase> {
  const address = Object.assign(new Address(), { city: 'Köln' });
  const customer = await manager.save(Object.assign(new Company(), { id, password: 's3cret', address }));
  const purchase = Object.assign(new Purchase(), {
    id,
    total: new Decimal('123456789012345678901234567890.0000000001'),
    details: { $: 'date', list: [null] },
    createdAt: new Date(1_700_000_000_000),
    customer,
  });
  purchase.lines = [0, 1].map((i) => Object.assign(new Line(), { id: id * 10 + i, purchase }));
  await manager.save(purchase);
  const tag = await manager.save(Tag, { name: `tag ${id}` });
  await manager.createQueryBuilder().relation(Purchase, 'tags').of(id).add(tag);
  return purchase;
}

export function loadPurchase({ manager }: DataSource, id: number): Promise<Purchase> {
  return manager.findOneOrFail(Purchase, { where: { id }, relations: { customer: true, lines: true } });
}
