import { Logger } from '@nestjs/common';
import { LockTesting } from 'nestjs-distributed-lock/testing';
import { docstringExamples } from './docstring-examples.js';
import { filesBefore, stepsOf } from './document-code.js';
import { compilerErrorsIn, filesOf, hasWholeFiles, loadAll } from './document-programs.js';
import { documents } from './repository-files.js';

describe('the code of documents and docstrings', () => {
  beforeAll(() => {
    Logger.overrideLogger(false);
    process.env['RESULT_KEYS'] = Buffer.alloc(32).toString('base64');
    jest.spyOn(LockTesting, 'setup').mockImplementation(); // it registers a hook, and the tests of documents do not run here
  });

  const pages = documents.filter(hasWholeFiles);

  it.each(pages)('can be loaded: %s', (page) => {
    const before = filesBefore(page);
    for (const step of stepsOf(page, before)) loadAll(step, before);
  });

  it('compiles as it is copied', () => {
    const examples = docstringExamples().map(({ path, line, code }) => ({
      file: `${path}.${line}.ts`,
      document: path,
      line,
      code,
    }));
    const files = [...pages.flatMap((page) => filesOf(page)), ...examples];
    expect(compilerErrorsIn(files)).toEqual([]);
    expect(files.length).toBeGreaterThan(250);
  });
});
