import { readFileSync } from 'node:fs';
import { join } from 'node:path';

import { KNOWN_NAMES } from './known-names.js';

const PAGE = join(__dirname, '../../../../../docs/reference/known-names.md');

it('has a row in the manual for each list of names that idempotent calls read', () => {
  const page = readFileSync(PAGE, 'utf8');
  const rows = page.split('\n').filter((line) => line.startsWith('|'));
  const lists = rows.slice(2).map((row) => row.split('|')[3]!.match(/(?<=`)[^`,]+(?=`)/g));
  expect(lists).toEqual(Object.values(KNOWN_NAMES));
});
