// The code of the README, for the specs that run it.
import { readFileSync } from 'node:fs';
import { join } from 'node:path';

import { REPOSITORY } from '../architecture/repository-files.js';

const README = readFileSync(join(REPOSITORY, 'README.md'), 'utf8');

/** The first route, the first service method, its route, and the file with the entities and the method that books once. */
export const [ORDER, BOOK, PAY, LOANS] = [...README.matchAll(/^```(?:typescript|ts)\n(.*?)^```$/gms)].map(
  ([, code]) => code,
) as [string, string, string, string];

/** The lines that the README adds to the top of `app.module.ts`. */
export const IMPORTS = README.match(/(?<=^\+)import .*/gm)!.join('\n');

/** What it adds to the `imports` of `AppModule`. */
export const FOR_ROOT = README.match(/(?<=^\+) .*/gm)!.join('\n');

export const VARIABLES = Object.fromEntries(
  /^export (LOCK_.*)$/m
    .exec(README)![1]!
    .split(' ')
    .map((assignment) => assignment.split('=')),
);
