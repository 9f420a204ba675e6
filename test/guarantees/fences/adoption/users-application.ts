import { AsyncLocalStorage } from 'node:async_hooks';

import {
  Controller,
  Module,
  Param,
  ParseIntPipe,
  Post,
  UseGuards,
  UseInterceptors,
  type CallHandler,
  type ExecutionContext,
} from '@nestjs/common';
import { NestFactory } from '@nestjs/core';
import { from, lastValueFrom } from 'rxjs';
import {
  Column,
  CreateDateColumn,
  DataSource,
  DeleteDateColumn,
  Entity,
  PrimaryGeneratedColumn,
  type EntityManager,
} from 'typeorm';

import {
  DistributedLockModule,
  Locked,
  LockService,
  type LockEvent,
  type LockStore,
} from 'nestjs-distributed-lock';
import {
  DistributedLockTypeOrmModule,
  FencedBy,
  LockTokenColumn,
  type GuardOptions,
} from 'nestjs-distributed-lock/typeorm';

import type { TestDatabase } from '../../../support/databases.js';

@Entity('member')
@FencedBy('user:<id>')
class UserEntity {
  @PrimaryGeneratedColumn() id!: number;
  @Column({ type: 'varchar', default: '' }) slug!: string;
  @Column({ type: 'varchar', default: 'admin' }) role!: string;
  @Column({ type: 'varchar', default: 'inactive' }) status!: string;
  @Column({ type: 'int', default: 0 }) points!: number;
  @Column({ type: 'int', default: 0 }) visits!: number;
  @CreateDateColumn() createdAt!: Date;
  @DeleteDateColumn() deletedAt!: Date | null;
  @LockTokenColumn() lockToken!: number;
}

const toDomain = ({ id, role, status, points, createdAt }: UserEntity) => ({
  id,
  role,
  status,
  points,
  createdAt,
});
type User = ReturnType<typeof toDomain>;

const transaction = new AsyncLocalStorage<EntityManager>();

class UserRepository {
  constructor(private readonly dataSource: DataSource) {}

  get rows() {
    return (transaction.getStore() ?? this.dataSource).getRepository(UserEntity);
  }

  async findById(id: number) {
    return toDomain(await this.rows.findOneOrFail({ where: { id }, cache: 600_000 }));
  }

  async merge(id: number, changes: Partial<User>) {
    await this.rows.save(this.rows.create({ ...(await this.findById(id)), ...changes }));
  }
}

/** @param locked the methods that have `@Locked` */
function usersService(users: UserRepository, locked: readonly string[]) {
  const MaybeLocked: MethodDecorator = (target, name, descriptor) =>
    locked.includes(String(name))
      ? (Locked('user:<id>', { waitMs: 60_000, ttlMs: 120_000 }) as MethodDecorator)(target, name, descriptor)
      : descriptor;

  class UsersService {
    async register(): Promise<number> {
      const user = await users.rows.save(users.rows.create());
      await users.rows.save(Object.assign(user, { slug: `user-${user.id}` }));
      return user.id;
    }

    @MaybeLocked
    async confirm(id: number): Promise<void> {
      const user = await users.findById(id);
      await this.update(id, { ...user, status: 'active' });
    }

    @MaybeLocked
    async reward(id: number): Promise<void> {
      const { points } = await users.findById(id);
      await this.setPoints(id, points + 1);
    }

    @MaybeLocked
    async demote(id: number): Promise<void> {
      await users.merge(id, { role: 'user' });
    }

    @MaybeLocked
    visit(id: number): Promise<unknown> {
      return users.rows.increment({ id }, 'visits', 1);
    }

    @MaybeLocked
    remove(id: number): Promise<unknown> {
      return users.rows.softDelete(id);
    }

    @MaybeLocked
    async update(id: number, changes: Partial<User>): Promise<void> {
      await users.merge(id, changes);
    }

    @MaybeLocked
    setPoints(id: number, points: number): Promise<unknown> {
      return users.rows.update(id, { points });
    }
  }
  return UsersService;
}

export type Action = 'register' | 'confirm' | 'reward' | 'demote' | 'visit' | 'remove';

/** One replica of an application with mappers, an authorisation guard, a transaction interceptor, soft deletes and a query cache. */
export async function startUsersApplication(
  database: TestDatabase,
  store: LockStore,
  locked: readonly string[],
  options: GuardOptions,
) {
  const dataSource = await database.connect({ entities: [UserEntity], cache: true, synchronize: true });
  const users = new UserRepository(dataSource);
  const UsersService = usersService(users, locked);
  const authorise = {
    async canActivate(context: ExecutionContext) {
      const id = Number(context.switchToHttp().getRequest<{ params: { id: string } }>().params.id);
      return id === 0 || (await users.findById(id)).status !== 'banned';
    },
  };
  const inTransaction = {
    intercept: (_context: ExecutionContext, next: CallHandler) =>
      from(dataSource.transaction((manager) => transaction.run(manager, () => lastValueFrom(next.handle())))),
  };

  @Controller()
  @UseGuards(authorise)
  @UseInterceptors(inTransaction)
  class UsersController {
    @Post(':action/:id')
    act(@Param('action') action: Action, @Param('id', ParseIntPipe) id: number): Promise<unknown> {
      return app.get(UsersService)[action](id);
    }
  }

  @Module({
    imports: [
      {
        module: class Data {},
        global: true,
        providers: [{ provide: DataSource, useValue: dataSource }],
        exports: [DataSource],
      },
      DistributedLockModule.forRoot({ store }),
      DistributedLockTypeOrmModule.forRoot(options),
    ],
    providers: [UsersService],
    controllers: [UsersController],
  })
  class AppModule {}

  const app = await NestFactory.create(AppModule, { logger: ['error'], abortOnError: false });
  await app.listen(0, '127.0.0.1');
  const url = await app.getUrl();
  const violations: Extract<LockEvent, { type: 'guard-violation' }>[] = [];
  app
    .get(LockService)
    .events.subscribe((event) => void (event.type === 'guard-violation' && violations.push(event)));
  return {
    violations,
    rows: users.rows,
    async post(action: Action, id = 0) {
      const response = await fetch(`${url}/${action}/${id}`, { method: 'POST' });
      const body = await response.text();
      if (!response.ok) throw new Error(`${action}: ${response.status} ${body}`);
      return body;
    },
    async stop() {
      await app.close();
      await dataSource.destroy();
    },
  };
}
