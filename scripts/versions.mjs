import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import { parseEnv } from 'node:util';

/** The variables of `.ci/versions`. */
export const VERSIONS = /** @type {Record<string, string>} */ (
  parseEnv(readFileSync(join(import.meta.dirname, '../.ci/versions'), 'utf8'))
);
