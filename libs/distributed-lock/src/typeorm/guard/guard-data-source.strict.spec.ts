import { mkdtempSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';

import { DataSource } from 'typeorm';

import { removeDatabaseFolder } from '../../../test/database-folder.js';
import { LockService } from '../../core/index.js';
import { memoryStore } from '../../stores/memory/index.js';
import { guardDataSource, guardOf } from './guard-data-source.js';

describe('the guard', () => {
  // All code in resume-guesses/ is reached through this one object.
  it.each([
    ['0.5', undefined, false],
    ['0.5', 'guess', true],
    [undefined, undefined, true],
  ] as const)('with strict: %p and resume: %p has guesses: %p', async (strict, resume, hasGuesses) => {
    const folder = mkdtempSync(join(tmpdir(), 'guesses-'));
    const dataSource = new DataSource({ type: 'better-sqlite3', database: join(folder, 'app.db') });
    await dataSource.initialize();
    guardDataSource(dataSource, new LockService({ stores: { default: memoryStore() }, strict }), { resume });
    const { guesses } = guardOf(dataSource)!.fence.resumeRules;
    await dataSource.destroy();
    removeDatabaseFolder(folder);

    expect(guesses !== undefined).toBe(hasGuesses);
  });
});
