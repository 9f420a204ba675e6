// The loggers of the Nest integration.

import { Logger } from '@nestjs/common';

import { printable } from '../../core/index.js';

/** Escapes control characters, so that user input cannot forge log lines. */
export class EscapingLogger extends Logger {
  override log(message: string, ...rest: unknown[]): void {
    super.log(printable(message), ...rest);
  }

  override warn(message: string, ...rest: unknown[]): void {
    super.warn(printable(message), ...rest);
  }

  override error(message: string, ...rest: unknown[]): void {
    super.error(printable(message), ...rest);
  }
}

export const LOG_CONTEXT = 'DistributedLock';

export const logger = new Logger(LOG_CONTEXT);
/** The logger for messages that contain keys or reasons. */
export const escapingLogger = new EscapingLogger(LOG_CONTEXT);

/** The logger that gets a line now. With `bufferLogs` it is `'buffer'`, and Nest passes the line on later. */
export function currentLogTarget(): unknown {
  return Reflect.get(Logger, 'isBufferAttached') ? 'buffer' : logger.localInstance;
}
