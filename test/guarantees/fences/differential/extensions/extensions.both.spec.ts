// Checks that an application's listeners, subscribers and wrappers work with the guard as in plain TypeORM. `PROGRAMS`,
// `FIRST_PROGRAM` and `SEED` choose the applications. Each serves ten requests.
import { describeOnEachDialect } from '../../../../support/databases.js';
import { programCount } from '../../../../support/suites.js';
import { type Application, APPLICATIONS_FOR_ALL_CALLS, generateApplication } from './applications.js';
import { call, Comparison, describeDifference, describeExtensions } from './comparison.js';
import { DECORATORS, SUBSCRIBER_METHODS } from './listeners.js';
import { TENANT_WRAPPERS } from './wrappers.js';

const APPLICATIONS = programCount({ short: 5, full: APPLICATIONS_FOR_ALL_CALLS });
const FIRST = Number(process.env['FIRST_PROGRAM'] ?? 0);
const TIMEOUT_MS = 120_000 + APPLICATIONS * 10_000;

describeOnEachDialect('generated applications that extend TypeORM', (start, dialect) => {
  const applications = Array.from({ length: APPLICATIONS }, (_, i) =>
    generateApplication(dialect, FIRST + i),
  );
  let comparison: Comparison;
  beforeAll(async () => void (comparison = await Comparison.on(await start())));
  afterAll(() => comparison.stop());

  it('get each event as without the guard', async () => {
    const hooks = [...DECORATORS, ...SUBSCRIBER_METHODS];
    const calls = [
      'update Invoice',
      'delete and insert Payer',
      'remove Payer',
      'soft-remove Receipt',
      'recover Receipt',
    ];
    const steps = calls.map(
      (name, n) => ({ kind: 'call', call: `${name} with an instance`, id: 'a', n }) as const,
    );

    const differences = await comparison.differences({
      hooks: Object.fromEntries(hooks.map((hook) => [hook, 'changes a value'])),
      subscribes: 'before the guard',
      wrappers: [],
      view: 'original',
      requests: [
        {
          under: 'its lock',
          steps: [...steps, { kind: 'transaction', style: 'callback', steps: [{ kind: 'throw' }] }],
        },
      ],
    });

    expect(differences.map(describeDifference)).toEqual([]);
    expect(hooks.filter((hook) => !comparison.calledHooks.has(hook))).toEqual([]);
  });

  // SQLite has no sessions. The guard's own wrapper runs outside that of a prototype, and inside that of an instance.
  if (dialect !== 'sqlite')
    describe.each(['prototype', 'instance'] as const)("with wrappers on the runner's %s", (place) => {
      it.each(Object.keys(TENANT_WRAPPERS) as (keyof typeof TENANT_WRAPPERS)[])(
        'keep the %s',
        async (tenancy) => {
          const names = [tenancy, 'user in startTransaction()'] as const;
          const calls = [
            "read the session's tenant",
            "store the session's tenant",
            'save Payer with an instance',
            'read beside a transaction',
          ];
          const application: Application = {
            hooks: {},
            subscribes: 'before the guard',
            wrappers: names.map((name) => ({ name, place, moment: 'before the guard' })),
            view: 'original',
            requests: calls.map((name) => ({ under: 'its lock', steps: [call(name)] })),
          };

          expect((await comparison.differences(application)).map(describeDifference)).toEqual([]);
        },
      );
    });

  it(
    'have the same rows, results, events and tenants without the guard, observing and enforcing',
    async () => {
      const differences = [];
      for (const application of applications)
        differences.push(...(await comparison.differences(application)));

      expect({
        differing: differences.length,
        rejected: differences.filter(({ isRejected }) => isRejected).length,
        first: differences[0] && describeDifference(await comparison.shrink(differences[0])),
      }).toEqual({ differing: 0, rejected: 0 });
    },
    TIMEOUT_MS,
  );

  it(
    'still reject a stale owner',
    async () => {
      const faults = [];
      for (const application of applications)
        for (const fault of await comparison.staleWrites(application))
          faults.push(`${fault}, with ${describeExtensions(application)}`);

      expect(faults).toEqual([]);
    },
    TIMEOUT_MS,
  );
});
