// Sends the library's warnings to the application's logger, and turns them into the `warning` events of `LockEvents`.

import { ConsoleLogger, Injectable, type OnApplicationBootstrap, type OnModuleInit } from '@nestjs/common';

import {
  emitSafely,
  logWarningsWith,
  onWarning,
  warningText,
  type LockSubject,
  type LogLine,
  type Warning,
  type WarningCode,
} from '../../core/index.js';
import { currentLogTarget, LOG_CONTEXT, logger } from '../framework/loggers.js';
import { mayObserveProcessWarnings, releaseEarlyWarnings } from './early-warnings.js';

/** A warning. It belongs to no lock, so `key`, `template` and `store` are empty. */
export type WarningEvent = Warning & LockSubject & { readonly type: 'warning' };

/** Bounds the memory of an application that is created and never initialized. */
const MAX_BOOT_WARNINGS = 1_000;

/** These explain why a test gets an old result, no result or a timeout, so they are printed under the testing logger too. */
const PRINTED_IN_TESTS: ReadonlySet<string> = new Set<WarningCode>([
  'ERROR_CLASS_UNKNOWN',
  'NESTED_CALL_WAITS',
  'RECORDS_NOT_RESET',
  'REFUSAL_CLASS_UNKNOWN',
  'RESULT_NOT_STORED',
  'RESULT_OF_OTHER_CALL',
  'RUN_REPLAYED',
  'STEP_RESULT_OMITTED',
]);

/** Collects the warnings of one application. The module's options depend on it, so Nest creates it before the boot can warn. */
@Injectable()
export class ApplicationWarnings implements OnModuleInit, OnApplicationBootstrap {
  readonly #listeners = new Set<(event: WarningEvent) => void>();
  /** The warnings of the boot wait until the application's providers have subscribed. */
  #waiting: Warning[] | undefined = [];
  /** The logger that each warning of the boot went to. */
  readonly #targets = new Map<Warning, unknown>();
  readonly stop: () => void = onWarning((warning) => this.#emit(warning));

  constructor() {
    logWarningsWith(log, isLogEnough);
    releaseEarlyWarnings();
  }

  /** `app.useLogger()` comes after `NestFactory.create()`, so its logger has missed the warnings until then. */
  onModuleInit(): void {
    for (const [warning, target] of this.#targets)
      if (target !== 'buffer' && target !== currentLogTarget()) emitSafely(log, warning);
  }

  onApplicationBootstrap(): void {
    const waiting = this.#waiting ?? [];
    this.#waiting = undefined;
    this.#targets.clear();
    for (const warning of waiting) this.#emit(warning);
  }

  subscribe(listener: (event: WarningEvent) => void): () => void {
    this.#listeners.add(listener);
    return () => void this.#listeners.delete(listener);
  }

  #emit(warning: Warning): void {
    if (this.#waiting) {
      if (this.#waiting.length >= MAX_BOOT_WARNINGS) return;
      this.#waiting.push(warning);
      if (!isTestingLogger()) this.#targets.set(warning, currentLogTarget());
      return;
    }
    const event: WarningEvent = { type: 'warning', ...warning, key: '', template: '', store: '' };
    for (const listener of [...this.#listeners]) emitSafely(listener, event);
  }
}

function log(warning: LogLine): void {
  const { level, code, cause } = warning;
  const line = `[${code}] ${warningText(warning)}`;
  logger[level](line, ...(cause === undefined ? [] : [cause]));
  if (PRINTED_IN_TESTS.has(code) && isTestingLogger()) new ConsoleLogger(LOG_CONTEXT).warn(line);
}

/** True if the logger prints warnings, and no code needs them as process warnings. */
function isLogEnough(): boolean {
  const target = logger.localInstance as Partial<ConsoleLogger> | undefined;
  if (!target || target.isLevelEnabled?.('warn') === false) return false;
  return !isTestingLogger() && !mayObserveProcessWarnings();
}

/** The logger of a testing module drops warnings. */
function isTestingLogger(): boolean {
  return (logger.localInstance as object | undefined)?.constructor?.name === 'TestingLogger';
}
