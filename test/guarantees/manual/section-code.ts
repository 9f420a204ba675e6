import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import { compileFunction } from 'node:vm';

import { transformSync } from '@swc/core';

import { REPOSITORY } from '../../architecture/repository-files.js';

/** The first code block below a heading of a page. */
export function codeBelow(page: string, heading: string): string {
  const [, section = ''] = readFileSync(join(REPOSITORY, page), 'utf8').split(`# ${heading}\n`);
  const code = /^```\w+\n(.*?)^```$/ms.exec(section)?.[1];
  if (!code) throw new Error(`${page} has no code below "${heading}".`);
  return code;
}

/** Runs code that may have decorators, with `variables` in its scope. */
export function runCode(source: string, variables: Record<string, unknown>): void {
  const { code } = transformSync(source, {
    swcrc: false,
    jsc: {
      target: 'es2022',
      parser: { syntax: 'typescript', decorators: true },
      transform: { legacyDecorator: true },
    },
  });
  compileFunction(code, Object.keys(variables))(...Object.values(variables));
}
