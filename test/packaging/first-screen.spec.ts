import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import { stepsOf } from '../architecture/document-code.js';
import { REPOSITORY } from '../architecture/repository-files.js';

/** Without comments, indentation and empty lines. */
const linesOf = (code: string) =>
  code
    .split('\n')
    .map((line) => line.replace(/\/\/.*/, '').trim())
    .filter(Boolean);

// An excerpt does not compile alone. The service that it is taken from runs in new-projects.ts.
it.each(['README.md', 'docs/index.md'])("%s begins with an excerpt of the README's service", (page) => {
  const text = readFileSync(join(REPOSITORY, page), 'utf8');
  const excerpt = linesOf(/^```typescript\n(.*?)^```$/ms.exec(text)?.[1] ?? '');
  const service = stepsOf('README.md')
    .flat()
    .find(({ name }) => name === 'src/billing.service.ts');
  const leftOut = /^(console\.log|return) ?/;
  const whole = linesOf(service?.code ?? '').filter((line) => !leftOut.test(line));

  expect(excerpt[0]).toMatch(/^@Idempotent/);
  expect(excerpt).toEqual(whole.slice(whole.indexOf(excerpt[0] ?? ''), -1));
});
