// Assembles the test application from the README's code: its options, its route, and its file with the service.
import { mkdirSync, mkdtempSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';

import { REPOSITORY } from '../../../architecture/repository-files.js';
import { FOR_ROOT, IMPORTS, LOANS, PAY } from '../../../support/readme.js';

const MAIN = `
  import 'reflect-metadata';
  import { Body, Controller, Headers, Param, ParseIntPipe, Post } from '@nestjs/common';
  ${IMPORTS}
  import { serve } from '../../test/guarantees/manual/readme/replica-process.js';
  import { Instalment, Loan, LoansService } from './loans.js';

  @Controller()
  class AppController {
    constructor(private readonly appService: LoansService) {}
    ${PAY}
  }

  await serve({ imports: [${FOR_ROOT}], entities: [Loan, Instalment], AppController, LoansService });
`;

/** Writes the application, without the lines of `loans.ts` that contain one of `omitted`. Returns its folder. */
export function writeApplication(omitted: readonly string[] = []) {
  const absent = omitted.find((text) => !LOANS.includes(text));
  if (absent) throw new Error(`The README has no line with "${absent}".`);
  const lines = LOANS.split('\n').filter((line) => !omitted.some((text) => line.includes(text)));
  mkdirSync(join(REPOSITORY, '.cache'), { recursive: true });
  const folder = mkdtempSync(join(REPOSITORY, '.cache/readme-'));
  writeFileSync(join(folder, 'loans.ts'), lines.join('\n'));
  writeFileSync(join(folder, 'main.ts'), MAIN);
  return folder;
}
