import { Logger } from '@nestjs/common';

import type { Opened } from '../../support/opened.js';

/** Returns the text of the warnings so far. Once a Nest application has booted in this process, they go to its logger. */
export function watchWarnings(opened: Opened): () => string {
  const warn = jest.fn();
  jest.spyOn(process, 'emitWarning').mockImplementation(warn);
  jest.spyOn(Logger.prototype, 'warn').mockImplementation(warn);
  opened.atEnd(() => Promise.resolve(jest.restoreAllMocks()));
  return () => JSON.stringify(warn.mock.calls);
}
