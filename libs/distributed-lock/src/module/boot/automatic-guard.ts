// Guards the only DataSource of an application, so that `@FencedBy` needs no second module. It imports no TypeORM:
// the TypeORM entry point, from which `@FencedBy` comes, supplies the function.

import { Inject, Injectable, type OnApplicationShutdown, type OnModuleInit } from '@nestjs/common';
import { ModulesContainer } from '@nestjs/core';

import { globalSlot } from '../../core/index.js';
import { LockService } from '../../locks/index.js';
import {
  callsGuardDataSource,
  hasFencedEntity,
  onlyUnguardedDataSource,
  requireGuardsOf,
} from '../../checks/index.js';

interface InstalledGuard {
  proveAtBoot(): Promise<unknown>;
  closeWhenDrained(): Promise<unknown>;
}

interface GuardInstaller {
  guard(dataSource: object, locks: LockService): InstalledGuard | undefined;
}

/** typeorm/typeorm-module.ts sets it. */
const installer = globalSlot<GuardInstaller>('guardByDefault');

@Injectable()
export class AutomaticGuard implements OnModuleInit, OnApplicationShutdown {
  #guard: InstalledGuard | undefined;

  /**
   * A hybrid application or a script may lock before `onModuleInit()`, or never reach it. Other keys install nothing,
   * because a migration under its own lock must still write without a guard.
   */
  readonly #beforeInit = (key: string): void => {
    if (!hasFencedEntity(key)) return;
    this.install();
    requireGuardsOf(key, this.modules);
    if (this.#guard) this.locks.fences.keyChecks.delete(this.#beforeInit);
  };

  constructor(
    @Inject(ModulesContainer) private readonly modules: ModulesContainer,
    @Inject(LockService) private readonly locks: LockService,
  ) {
    locks.fences.keyChecks.add(this.#beforeInit);
  }

  /** Call it once all providers exist, and before any check that needs the guard. It is safe to call twice. */
  install(): void {
    const dataSource = onlyUnguardedDataSource(this.modules);
    if (dataSource && !callsGuardDataSource(this.modules))
      this.#guard = installer.value?.guard(dataSource, this.locks);
  }

  async onModuleInit(): Promise<void> {
    this.locks.fences.keyChecks.delete(this.#beforeInit);
    this.install();
    await this.#guard?.proveAtBoot();
  }

  async onApplicationShutdown(): Promise<void> {
    await this.#guard?.closeWhenDrained();
  }
}
