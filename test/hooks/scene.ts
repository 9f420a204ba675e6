// What a row of the table in hooks.matrix.spec.ts consists of.

import type { ModuleMetadata } from '@nestjs/common';
import { Test, type TestingModuleBuilder } from '@nestjs/testing';
import { DistributedLockModule } from 'nestjs-distributed-lock';

import type { Opened } from '../support/opened.js';

// eslint-disable-next-line @typescript-eslint/no-explicit-any -- most hooked members are private
export type Untyped = any;

/** A running program that has hooks. */
export interface Scene {
  /** Calls each hooked method. If the program has a fence, it also expects that a stale owner is rejected. */
  use(): Promise<void>;
  /** Starts a second application on the same classes and, as far as they can be shared, on the same objects. */
  startSecond(): Promise<unknown>;
}

/** @param hooked must be called for each object before the library sees it */
export type StartScene = (
  hooked: (object: Untyped, ...names: string[]) => void,
  opened: Opened,
) => Promise<Scene>;

export function moduleWith(
  { imports = [], ...rest }: ModuleMetadata,
  options: object = {},
): TestingModuleBuilder {
  const root = DistributedLockModule.forRoot({ store: 'memory:', ...options });
  return Test.createTestingModule({ imports: [root, ...imports], ...rest }).setLogger({
    log() {},
    warn() {},
    error() {},
  });
}

export async function boot(opened: Opened, metadata: ModuleMetadata) {
  const app = await moduleWith(metadata).compile();
  opened.atEnd(() => app.close());
  return app.init();
}
