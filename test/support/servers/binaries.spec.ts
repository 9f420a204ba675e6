import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';

import { adviceFor, locate } from './binaries.mjs';
import { describeOnPosix } from './describe-with-servers.js';

it.each([
  ['linux', 'apt-get install redis-server'],
  ['darwin', 'Homebrew (brew install redis)'],
  ['win32', 'WSL'],
] as const)('says on %s how to get a missing server', (platform, advice) => {
  expect(adviceFor('redis', platform)).toContain(advice);
});

describeOnPosix('the advised formula of Homebrew', () => {
  afterEach(() => jest.restoreAllMocks());

  it('is found without being on the PATH', () => {
    const prefix = mkdtempSync(join(tmpdir(), 'homebrew-'));
    const folder = join(prefix, 'opt', /brew install (.+)\)/.exec(adviceFor('valkey', 'darwin'))![1]!, 'bin');
    mkdirSync(folder, { recursive: true });
    writeFileSync(join(folder, 'valkey-server'), '');
    jest.replaceProperty(process, 'env', { HOMEBREW_PREFIX: prefix });
    const found = locate('valkey');
    rmSync(prefix, { recursive: true });
    expect(found?.folder).toBe(folder);
  });
});
