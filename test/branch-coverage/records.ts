// Reads what recorder.cjs has written.
import { createReadStream, readdirSync, readFileSync } from 'node:fs';
import { join, relative, sep } from 'node:path';
import { createInterface } from 'node:readline';
import type { FileCoverageData } from 'istanbul-lib-coverage';

import { REPOSITORY } from '../../scripts/clone.mjs';
import { instrument, isLibrarySource, LIBRARY } from './instrument.cjs';
import type { CoverageRecord } from './recorder.cjs';

export const COVERAGE = join(REPOSITORY, 'coverage');
export const RECORDS = join(COVERAGE, 'records');

export interface LibraryFile {
  /** Below the library's `src`. */
  readonly file: string;
  readonly source: string;
  /** Its `path` names this version of the file in the records. Its counts are zero. */
  readonly coverage: FileCoverageData;
}

export function libraryFiles(): LibraryFile[] {
  const paths = readdirSync(LIBRARY, { recursive: true, encoding: 'utf8' }).map((file) =>
    join(LIBRARY, file),
  );
  return paths
    .filter((path) => isLibrarySource(path))
    .sort()
    .map((path) => {
      const source = readFileSync(path, 'utf8');
      const file = relative(LIBRARY, path).replaceAll(sep, '/');
      return { file, source, coverage: instrument(source, path).coverage };
    });
}

export async function* records(): AsyncGenerator<CoverageRecord> {
  for (const name of readdirSync(RECORDS).sort())
    for await (const line of createInterface(createReadStream(join(RECORDS, name))))
      // A process may have been killed while it wrote.
      if (line.endsWith('}}}')) yield JSON.parse(line) as CoverageRecord;
}
