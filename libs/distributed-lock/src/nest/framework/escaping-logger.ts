import { Logger } from '@nestjs/common';

import { printable } from '../../core/index.js';

/** For messages that contain keys or reasons: user input must not forge log lines. */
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
