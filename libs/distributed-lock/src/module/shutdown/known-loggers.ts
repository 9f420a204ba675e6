// Recognizes the objects of logging libraries, for only-callees.ts. A field's name proves nothing: `logger` may be a
// service that writes audit rows. So may a subclass of a logger.

import { ConsoleLogger, Logger } from '@nestjs/common';

import { fieldOf } from '../../nest/index.js';

const LEVELS = new Set(['log', 'trace', 'debug', 'verbose', 'info', 'warn', 'error', 'fatal']);
const PINO_SERIALIZERS = Symbol.for('pino.serializers');

/** True if `object[method]()` writes a line with the console, Nest's loggers, pino, nestjs-pino or winston. */
export function onlyLogs(object: unknown, method: string): boolean {
  if (!LEVELS.has(method) || typeof object !== 'object' || object === null) return false;
  if (object === console || PINO_SERIALIZERS in object) return true;
  if (Object.hasOwn(object, method)) return false;
  const type = fieldOf(object, 'constructor');
  return type === Logger || type === ConsoleLogger || isOfNestjsPino(object) || isOfWinston(object);
}

/** Its `Logger` passes each line to its `PinoLogger`. */
function isOfNestjsPino(object: object): boolean {
  const inner = classNameOf(object) === 'Logger' ? fieldOf(object, 'logger') : object;
  return Object.hasOwn(object, 'contextName') && classNameOf(inner) === 'PinoLogger';
}

/** `createLogger()` makes a stream of a class with this name. */
function isOfWinston(object: object): boolean {
  return classNameOf(object) === 'DerivedLogger' && 'transports' in object && '_transform' in object;
}

function classNameOf(object: unknown): unknown {
  return fieldOf(fieldOf(object, 'constructor'), 'name');
}
