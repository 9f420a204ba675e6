import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import { REPOSITORY, shippedSources } from './repository-files.js';

/** A file is as long as its idea. Past about 400 lines, it is probably two. Docstrings and their examples do not count. */
const LONGEST_CODE_LINES = 430;

describe('the sources that ship', () => {
  const sources = shippedSources();

  it('are there', () => {
    expect(sources.map(({ path }) => path)).toContain('libs/distributed-lock/src/index.ts');
    expect(sources.some(({ path }) => path.startsWith('apps/'))).toBe(true);
  });

  it('are files of one idea each, none much over 400 lines of code', () => {
    const lines = sources.map(({ path, code }) => ({ path, lines: code.match(/^.*\S.*$/gm)?.length ?? 0 }));
    expect(lines.filter((file) => file.lines > LONGEST_CODE_LINES)).toEqual([]);
  });
});

describe('the repository', () => {
  it('locks dependencies by version and hash, without the address that they came from', () => {
    const lock = JSON.parse(readFileSync(join(REPOSITORY, 'package-lock.json'), 'utf8'));
    const addresses = Object.values<{ resolved?: string }>(lock.packages).flatMap(
      ({ resolved }) => resolved ?? [],
    );
    expect(addresses).toEqual([]);
  });
});
