// Compares generated programs of single writes, batches and savepoints with a model. `PROGRAMS` and `SEED` choose how
// many programs run with each client, and which.
import { describeOnDatabases } from '../../support/databases.js';
import { SEED, seededRandom } from '../../support/seed.js';
import { Bank, gate, type Replica } from '../bank.js';
import { driver } from '../libraries.js';
import { EXTENSIONS, replicaWith, WAITING_EXTENSIONS } from './clients.js';
import { errorsBesideOtherSteps, outcomeOf, type Rows, rowsAfterCommit } from './model.js';
import { Play } from './play.js';
import { generateProgram, type Program } from './programs.js';

const PROGRAMS = Number(process.env['PROGRAMS'] ?? 40);
const RESULTS = { returns: 'committed', throws: 'EvalError', 'loses its lock': 'LEASE_LOST' };

async function run(bank: Bank, { locks, db }: Replica, program: Program, isExtended: boolean) {
  const { branches, ending, endsAfter } = program;
  const reached = gate();
  let started = 0;
  const play = new Play(isExtended, () => (started += 1) === endsAfter && reached.open());
  let playing: Promise<void> | undefined;
  const result = await locks
    .withLock('account:1', (lease) =>
      db.transaction(async (tx) => {
        playing = play.branches(tx, branches);
        await (ending === 'returns' ? playing : reached.opened);
        if (ending === 'throws') throw new EvalError('declined');
        if (ending !== 'loses its lock') return;
        await bank.expire(lease);
        await lease.extend(120_000).catch(() => undefined); // It notices the loss.
        await playing;
      }),
    )
    .then(
      () => 'committed',
      (error) => error.code ?? error.name,
    );
  await playing;
  const rows: { id: number; balance: number }[] = await bank.admin.query('SELECT * FROM account');
  await bank.admin.query('DELETE FROM account');
  const stored: Rows = Object.fromEntries(rows.map(({ id, balance }) => [id, balance]));
  return { result, stored, reports: play.reports };
}

describeOnDatabases(
  ['postgres', 'mariadb', 'mysql'],
  'generated Prisma programs',
  (_start, _dialect, kind) => {
    const bank = new Bank(kind, driver);

    it.each(Object.keys(EXTENSIONS))(
      'do what the model does, with %s',
      async (name) => {
        const replica = await replicaWith(bank, EXTENSIONS[name]!);
        for (let index = 0; index < PROGRAMS; index += 1) {
          const program = generateProgram(seededRandom(`${name} ${index}`));
          const { result, stored, reports } = await run(bank, replica, program, name !== 'no extension');
          const { ending } = program;
          const subject = `program ${index} of seed ${SEED}: ${JSON.stringify(program)}`;
          // A work that returns early may leave a savepoint open.
          const isRefused =
            result === 'OUTSIDE_TRANSACTION' && reports.some(({ step }) => step.kind === 'savepoint');
          const afterEarlyReturn = isRefused ? result : 'committed';
          const expected = ending === 'returns early' ? afterEarlyReturn : RESULTS[ending];
          // A batch that has let another statement pass cannot be undone alone, so it fails the transaction.
          const mayFail = expected === 'committed' && name in WAITING_EXTENSIONS;
          const hasFailed = mayFail && errorsBesideOtherSteps(reports).includes(result);
          // Once the transaction is ending, any step may fail.
          const checked = reports.filter(({ outcome }) => ending === 'returns' || outcome.startsWith('ok'));
          expect({ subject, result, stored, outcomes: checked.map(({ outcome }) => outcome) }).toEqual({
            subject,
            result: hasFailed ? result : expected,
            stored: result === 'committed' ? rowsAfterCommit(reports, stored) : {},
            outcomes: checked.map(outcomeOf),
          });
        }
      },
      60_000 + PROGRAMS * 1_000,
    );
  },
);
