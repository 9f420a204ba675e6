// Writes the files of a reader who follows the payment guide and the recipe for row-level security.
import assert from 'node:assert/strict';
import { mkdirSync, mkdtempSync, readFileSync, writeFileSync } from 'node:fs';
import { dirname, join } from 'node:path';

import { stepsOf } from '../../../architecture/document-code.js';
import { REPOSITORY } from '../../../architecture/repository-files.js';
import { generatedPrismaClient } from '../../../orm/prisma-client.js';

export type Orm = 'TypeORM' | 'Prisma';

const TENANTS = 'docs/locks/tenants.md';
const GUIDE = 'docs/payments/guide.md';
const TEXT = readFileSync(join(REPOSITORY, TENANTS), 'utf8');
const PENDING = 'docs/payments/pending.md';
const PENDING_TENANTS = readFileSync(join(REPOSITORY, PENDING), 'utf8').split('\n## Tenants')[1]!;
const LIMITS = 'docs/reference/payment-limits.md';

export const LIMITS_TEXT = readFileSync(join(REPOSITORY, LIMITS), 'utf8');
export const VIEW = /^```sql\n(.*?)^```/ms.exec(PENDING_TENANTS)![1]!;
export const POLICY = /^```sql\n(.*?)^```/ms.exec(TEXT)![1]!;

const INVOICE_MODEL = `model Invoice {
  id Int @id
  amount Int
  status String
  chargeId String?
  @@map("invoice")
}`;

const CRASH = `import { payAndCrash } from '../../test/guarantees/locks/tenants/policy-replica.js';
  import * as manual from './manual.js';
  await payAndCrash(manual);`;

/** Returns a folder with `manual.ts`, which exports all, and the program `crash.ts`. */
export function writeManual(orm: Orm): string {
  return writeFolder(CRASH, {
    ...fileOf(TENANTS, 'src/tenancy.ts'),
    ...fileOf(GUIDE, 'src/billing/payment-gateway.ts'),
    ...(orm === 'TypeORM' ? typeormFiles() : prismaFiles()),
  });
}

/** The first block of SQL below a heading of the limits of payments. */
export function sqlOfLimits(heading: string): string {
  return /^```sql\n(.*?)^```/ms.exec(LIMITS_TEXT.split(`# ${heading}\n`)[1]!)![1]!;
}

/**
 * As {@link writeManual}, for a reader who follows "Tenants" on the page for pending payments.
 *
 * @param edit changes each file afterwards
 */
export function writePendingManual(edit: (code: string) => string = String): string {
  const lines = /^```js\n(.*?)^```/ms.exec(PENDING_TENANTS)![1]!;
  const addTo = (name: string): string =>
    lines.split(`// in ${name}`)[1]!.replace(/^.*/, '').split('\n\n')[0]!;
  const [importTenancy, importTenants] = [...PENDING_TENANTS.matchAll(/`(\w+)` from `(.*?)`/g)].map(
    ([, name, path]) => `import { ${name} } from '${path}';\n`,
  );
  const [, call, callInTenant] = /replace `(.*?)` with `(.*?)`/.exec(PENDING_TENANTS)!;
  const files = {
    ...untenantedFiles(),
    ...fileOf(PENDING, 'src/withdrawals.ts', {
      'import { PendingPayment }': `${importTenancy}${importTenants}import { TenantPayment }`,
      'extends PendingPayment': 'extends TenantPayment',
      'class Wallet {': `class Wallet {${addTo('Wallet')}`,
      'entity = Withdrawal;': `entity = Withdrawal;${addTo('Withdrawals')}`,
    }),
    ...fileOf(PENDING, 'src/outbox.ts', {
      'import ': `${importTenants}import `,
      'class Task {': `class Task {${addTo('Task')}`,
      [call!]: callInTenant!,
    }),
  };
  const edited = Object.entries(files).map(([name, code]) => [name, edit(code)]);
  return writeFolder(CRASH.replace('policy-replica', 'pending-replica'), Object.fromEntries(edited));
}

/** For a reader who has tenants, but has not followed "Tenants". `replaced` has other code for some files. */
export function writeUntenantedManual(replaced: Record<string, string> = {}): string {
  return writeFolder('', { ...untenantedFiles(), ...replaced });
}

function untenantedFiles(): Record<string, string> {
  return {
    ...Object.fromEntries(stepsOf(PENDING).flatMap((step) => step.map(({ name, code }) => [name, code]))),
    ...fileOf(TENANTS, 'src/tenancy.ts'),
    ...fileOf(TENANTS, 'src/tenant-subscriber.ts'),
    ...fileOf(LIMITS, 'src/poll-schemas.ts'),
  };
}

function writeFolder(crash: string, files: Record<string, string>): string {
  const all = Object.keys(files).map((name) => `export * from './${name.replace(/ts$/, 'js')}';`);
  mkdirSync(join(REPOSITORY, '.cache'), { recursive: true });
  const folder = mkdtempSync(join(REPOSITORY, '.cache/recipe-'));
  for (const [name, code] of Object.entries({ ...files, 'manual.ts': all.join('\n'), 'crash.ts': crash })) {
    mkdirSync(dirname(join(folder, name)), { recursive: true });
    writeFileSync(join(folder, name), code);
  }
  return folder;
}

function typeormFiles(): Record<string, string> {
  return {
    ...fileOf(TENANTS, 'src/tenant-subscriber.ts'),
    ...fileOf(GUIDE, 'src/billing/invoice.entity.ts'),
    ...fileOf(GUIDE, 'src/billing/billing.service.ts'),
  };
}

/** The guide is written for TypeORM, so its two queries are translated. */
function prismaFiles(): Record<string, string> {
  const client = JSON.stringify(generatedPrismaClient('postgresql', INVOICE_MODEL));
  return {
    'src/generated/prisma/client.ts': `import { createRequire } from 'node:module';
      export const { PrismaClient } = createRequire(${client})(${client});`,
    ...fileOf(TENANTS, 'src/with-tenant.ts'),
    ...fileOf('docs/fencing/prisma.md', 'src/database.ts', {
      'import ': "import { withTenant } from './with-tenant.js';\nimport ",
      'adapter: prismaAdapter(prisma)': /`(adapter: .*?)`/.exec(TEXT)![1]!,
      'account:<id>': 'invoice:<id>',
      'keys,': 'keys, unguardedKeys: keys,', // the specs also write as an administrator
    }),
    ...fileOf(GUIDE, 'src/billing/billing.service.ts', {
      "import { Invoice } from './invoice.entity.js';": '',
      '{ affected }': '{ count: affected }',
      'update(Invoice, { id }, to)': 'invoice.updateMany({ where: { id }, data: to })',
      'findOneBy(Invoice, { id })': 'invoice.findUnique({ where: { id } })',
    }),
  };
}

export function fileOf(
  page: string,
  name: string,
  edits: Record<string, string> = {},
): Record<string, string> {
  let { code } = stepsOf(page)
    .flat()
    .find((block) => block.name === name)!;
  for (const [from, to] of Object.entries(edits)) {
    assert(code.includes(from), `${name} lacks ${from}`);
    code = code.replace(from, to);
  }
  return { [name]: code };
}
