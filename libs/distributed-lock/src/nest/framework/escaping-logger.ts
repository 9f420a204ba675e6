// A Nest logger that escapes control characters, so that user input cannot forge log lines. The Nest integration uses
// it for messages that contain keys or reasons.

import { Logger } from '@nestjs/common';

import { printable } from '../../core/index.js';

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
