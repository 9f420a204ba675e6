import type { ModuleMetadata } from '@nestjs/common';
import { NestFactory } from '@nestjs/core';
import { DistributedLockModule, type DistributedLockOptions } from 'nestjs-distributed-lock';

import type { Opened } from '../../support/opened.js';

/** Boots an application as main.ts does. `logged()` returns its log lines with one warning code. */
export async function loggedApp(
  opened: Opened,
  options: DistributedLockOptions,
  { providers }: ModuleMetadata = {},
) {
  const lines: string[] = [];
  const note = (line: unknown) => void lines.push(String(line));
  const imports = [DistributedLockModule.forRoot(options)];
  const app = await NestFactory.createApplicationContext(
    { module: class App {}, imports, providers },
    { logger: { log: () => undefined, warn: note, error: note }, abortOnError: false },
  );
  let closed: Promise<void> | undefined;
  const close = () => (closed ??= app.close());
  opened.atEnd(close);
  return { app, close, logged: (code: string) => lines.filter((line) => line.startsWith(`[${code}]`)) };
}

/** `jest.restoreAllMocks()` undoes it. */
export function setNodeEnv(NODE_ENV: string): void {
  jest.replaceProperty(process, 'env', { ...process.env, NODE_ENV });
}
