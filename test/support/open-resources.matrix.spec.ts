import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { basename, join } from 'node:path';

import { REPOSITORY } from '../../scripts/prepare.mjs';
import { eventually } from './eventually.js';

interface FileResult {
  readonly name: string;
  readonly status: string;
  readonly message: string;
}

/**
 * Runs one generated spec file for each of these test bodies, in one Jest process. That process is killed at the end,
 * because it may never exit by itself.
 */
async function runSpecs(bodies: Record<string, string>, closeLimitMs: number): Promise<FileResult[]> {
  const rootDir = mkdtempSync(join(tmpdir(), 'open-resources-'));
  const report = join(rootDir, 'report.json');
  for (const [name, body] of Object.entries(bodies))
    writeFileSync(join(rootDir, `${name}.full.spec.ts`), `it('passes', async () => { ${body} });`);
  const config = JSON.stringify({
    rootDir,
    cacheDirectory: join(rootDir, 'cache'),
    transform: {},
    testEnvironment: join(import.meta.dirname, 'environment.cjs'),
    testEnvironmentOptions: { closeLimitMs },
  });
  const args = ['node_modules/jest/bin/jest.js', '-i', '--config', config, '--json', '--outputFile', report];
  const child = spawn(process.execPath, args, {
    cwd: REPOSITORY,
    stdio: 'ignore',
    env: { ...process.env, TEST_SUITE: 'full' },
  });
  const exited = once(child, 'exit');
  try {
    return await eventually(() => JSON.parse(readFileSync(report, 'utf8')).testResults);
  } finally {
    child.kill('SIGKILL');
    await exited;
    rmSync(rootDir, { recursive: true });
  }
}

describe('a full spec', () => {
  it('fails if it leaves something open, and only that spec fails', async () => {
    const results = await runSpecs(
      {
        server: `require('node:net').createServer().listen(0, '127.0.0.1');`,
        timer: `setInterval(() => undefined, 60_000);`,
        pipe: `require('node:child_process').spawn('cat', { stdio: ['pipe', 'pipe', 'ignore'] }).unref();`,
        unreferenced: `setInterval(() => undefined, 60_000).unref();`,
      },
      1_000,
    );
    const verdicts = results.map(({ name, status, message }) => [
      basename(name, '.full.spec.ts'),
      [status, /has left open: (\w+)/.exec(message)?.[1]],
    ]);
    expect(Object.fromEntries(verdicts)).toEqual({
      server: ['failed', 'TCPServerWrap'],
      timer: ['failed', 'Timeout'],
      pipe: ['failed', 'PipeWrap'],
      unreferenced: ['passed', undefined],
    });
  });

  it('passes if a process ends shortly after its last test', async () => {
    const results = await runSpecs(
      { late: `require('node:child_process').spawn('sleep', ['0.3']);` },
      60_000,
    );
    expect(results).toMatchObject([{ status: 'passed' }]);
  });
});
