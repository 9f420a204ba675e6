import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import { folderNames, REPOSITORY, shippedSources } from './repository-files.js';

/** A file is as long as its idea. Past about 400 lines, it is probably two. Docstrings and their examples do not count. */
const LONGEST_CODE_LINES = 430;
const CLOCK = 'libs/distributed-lock/src/locks/clock.ts';
const CALL_CHAIN = 'libs/distributed-lock/src/locks/async-context.ts';
const TRANSACTIONS = 'libs/distributed-lock/src/typeorm/guard/transactions.ts';

describe('the sources that ship', () => {
  const sources = shippedSources();

  function pathsWith(pattern: RegExp): string[] {
    return sources.filter(({ code }) => pattern.test(code)).map(({ path }) => path);
  }

  it('are there', () => {
    expect(sources.map(({ path }) => path)).toContain(CLOCK);
    expect(sources.some(({ path }) => path.startsWith('apps/'))).toBe(true);
  });

  it('are files of one idea each, none much over 400 lines of code', () => {
    const lines = sources.map(({ path, code }) => ({ path, lines: code.match(/^.*\S.*$/gm)?.length ?? 0 }));
    expect(lines.filter((file) => file.lines > LONGEST_CODE_LINES)).toEqual([]);
  });

  it('never write to the console: a library logs through its host, a program to its streams', () => {
    expect(pathsWith(/\bconsole\./)).toEqual([]);
  });

  it('read the wall clock in one place only, so that tests can move it', () => {
    expect(pathsWith(/\bDate\.now\(\)/)).toEqual([CLOCK]);
    expect(pathsWith(/\bnew Date\(\)/).filter((path) => path.startsWith('libs/'))).toEqual([]);
  });

  it('never use setInterval, whose runs overlap when the work takes longer', () => {
    expect(pathsWith(/\bsetInterval\b/)).toEqual([]);
  });

  it('never put a lease into the context of a caller, as enterWith would; only BEGIN does that, with its transaction', () => {
    // The guard also notes reads and connected runners. No write takes its token from those.
    expect(pathsWith(/\benterWith\(/)).toEqual([
      CALL_CHAIN,
      'libs/distributed-lock/src/typeorm/guard/context-slot.ts',
      'libs/distributed-lock/src/typeorm/guard/request-reads.ts',
      'libs/distributed-lock/src/typeorm/resume-guesses/context-transactions.ts',
      'libs/distributed-lock/src/typeorm/resume-guesses/guard-port.ts',
    ]);
    expect(pathsWith(/#around\.enter\(/)).toEqual([TRANSACTIONS]);
    expect(pathsWith(/(?:chain|Chain)\.enter\(/)).toEqual([]);
  });

  it('have no default export and no wildcard export', () => {
    expect(pathsWith(/^export default\b|^export \*/m)).toEqual([]);
  });
});

describe('the repository', () => {
  it('has no folder where names go to die', () => {
    expect(
      folderNames().filter((name) => /^(utils?|common|helpers?|shared|interfaces|misc)$/.test(name)),
    ).toEqual([]);
    const shipped = shippedSources().map(({ path }) => path.split('/').slice(0, -1));
    expect(shipped.flat().filter((name) => name === 'types')).toEqual([]);
  });

  it('locks dependencies by version and hash, without the address that they came from', () => {
    const lock = JSON.parse(readFileSync(join(REPOSITORY, 'package-lock.json'), 'utf8'));
    const addresses = Object.values<{ resolved?: string }>(lock.packages).flatMap(
      ({ resolved }) => resolved ?? [],
    );
    expect(addresses).toEqual([]);
  });
});
