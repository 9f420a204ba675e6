import 'reflect-metadata';

import { once } from 'node:events';

import { Controller, Module, Post, type DynamicModule, type Type } from '@nestjs/common';
import { Cron, ScheduleModule } from '@nestjs/schedule';
import { CurrentManager, Idempotent, Leading, Locked, type Lease } from 'nestjs-distributed-lock';

export const LAYERS = ['lock', 'keys', 'permits', 'idempotent', 'transactional'] as const;
export type Layer = (typeof LAYERS)[number];
export type Entry = 'call' | 'route' | 'cron' | 'leader';
export type Level = 'outer' | 'inner';

/** A method with one decorator that calls a method with another. */
export interface Cell {
  readonly id: string;
  readonly outer: Layer;
  readonly inner: Layer;
}

/** Connects the methods of one replica with the test. */
export interface Script {
  /** The effect of a body, and whatever else the test makes it do. */
  body(cell: Cell, level: Level, manager: unknown): Promise<void>;
  onCrash?(cell: Cell, level: Level): void;
  /** The result of a call that a job or a leader made. */
  report?(cell: Cell, result: string): void;
  readonly maxHoldMs?: number;
}

export const isRecord = (layer: Layer) => layer === 'idempotent' || layer === 'transactional';

export const nestings = (layers: readonly Layer[]): Cell[] =>
  layers.flatMap((outer) => layers.map((inner) => ({ id: `${outer}-${inner}`, outer, inner })));

/** Outermost first. */
export function lockKeysOf(cell: Cell) {
  return (['outer', 'inner'] as const).flatMap((level) => {
    const key = `${cell.id}-${level}`;
    if (isRecord(cell[level])) return [];
    return cell[level] === 'keys' ? [key, `${key}-2`] : [key];
  });
}

/** `paid`, the outcome of a library error, or the message of any other. */
export const resultOf = (call: Promise<string>) =>
  call.catch((error: Error & { outcome?: string }) => error.outcome ?? error.message);

export type Methods = Record<Level, () => Promise<string>>;

/** The root module of a replica. It provides the {@link Methods} of each cell under its id. */
export function nestedApp(
  cells: readonly Cell[],
  entry: Entry,
  script: Script,
  imports: DynamicModule[],
): Type {
  const types = cells.map((cell) => classOf(cell, entry, script));
  @Module({
    imports: entry === 'cron' ? [...imports, ScheduleModule.forRoot()] : imports,
    providers: cells.map(({ id }, i) => ({ provide: id, useClass: types[i]! })),
    controllers: entry === 'route' ? types : [],
  })
  class App {}
  return App;
}

function classOf(cell: Cell, entry: Entry, script: Script): Type {
  const { id } = cell;
  const none = () => undefined;
  const on = (wanted: Entry, decorator: unknown) => (entry === wanted ? decorator : none) as MethodDecorator;
  const Manager = (level: Level) => (cell[level] === 'transactional' ? CurrentManager() : none);

  @Controller(id)
  class Payment {
    @on('route', Post())
    @on('route', Idempotent({ onCrash: 'rerun' }))
    async route() {
      return this.outer();
    }

    @on('cron', Cron('0 0 * * *', { name: id, disabled: true }))
    @on('cron', Locked(`${id}-entry`, { onCrash: 'rerun' }))
    async job() {
      await reported(this.outer());
    }

    @on('leader', Leading(`${id}-entry`))
    async lead({ signal }: Lease) {
      await reported(this.outer());
      if (!signal.aborted) await once(signal, 'abort');
    }

    @decoratorOf(cell, 'outer', script)
    async outer(@Manager('outer') manager?: unknown) {
      await script.body(cell, 'outer', manager);
      return this.inner();
    }

    @decoratorOf(cell, 'inner', script)
    async inner(@Manager('inner') manager?: unknown) {
      await script.body(cell, 'inner', manager);
      return 'paid';
    }
  }

  async function reported(call: Promise<string>) {
    script.report?.(cell, await resultOf(call));
    return call;
  }
  return Object.defineProperty(Payment, 'name', { value: id });
}

function decoratorOf(cell: Cell, level: Level, script: Script): MethodDecorator {
  const key = `${cell.id}-${level}`;
  const layer = cell[level];
  if (isRecord(layer)) {
    const onCrash = () => (script.onCrash?.(cell, level), 'rerun' as const);
    return Idempotent(key, { onCrash, transactional: layer === 'transactional' }) as MethodDecorator;
  }
  const options = { maxHoldMs: script.maxHoldMs, permits: layer === 'permits' ? 1 : undefined };
  return Locked(layer === 'keys' ? [key, `${key}-2`] : key, options) as MethodDecorator;
}
