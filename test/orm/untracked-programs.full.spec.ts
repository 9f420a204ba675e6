/* Generated programs around an ORM's own transaction: each hazard is reported, and each correct program can run. */
import { AsyncResource } from 'node:async_hooks';
import { setImmediate as nextIteration } from 'node:timers/promises';

import * as fc from 'fast-check';
import { Idempotent, Locked } from 'nestjs-distributed-lock';

import {
  nothing,
  REJECTION,
  startApplication,
  warnings,
} from '../guarantees/transactions/untracked/application.js';
import { LIBRARIES } from '../guarantees/transactions/untracked/libraries.js';
import { type Client, type Row, useAccount } from '../guarantees/transactions/untracked/table.js';
import { describeOnDatabases } from '../support/databases.js';
import { seededRandom } from '../support/seed.js';
import { OTHER_LIBRARIES } from './untracked-libraries.js';

/** For each library. */
const PROGRAMS = 20;

class UnitOfWork {
  constructor(readonly current: unknown) {}
}

const WAYS = {
  argument: (handle: unknown) => handle,
  options: (transaction: unknown) => ({ limit: 1, transaction }),
  instance: (handle: unknown) => new UnitOfWork(handle),
  ambient: nothing,
};

type Decorator = 'locked' | 'idempotent' | 'traced' | 'passing';

interface Program {
  /** From the outermost. `traced` is a foreign wrapper, and `passing` one that passes the handle. */
  readonly order: readonly Decorator[];
  /** With any handle but an open one, the method begins a transaction of its own. */
  readonly handle: 'open' | 'finished' | 'root';
  readonly way: keyof typeof WAYS;
  readonly body: 'deposits' | 'reads' | 'reads, with the option';
  readonly branches: number;
}

function programsFor({ library, isAmbient }: Row): fc.Arbitrary<Program> {
  const ways = (Object.keys(WAYS) as Program['way'][]).filter((way) => isAmbient || way !== 'ambient');
  const programs: fc.Arbitrary<Program> = fc.record({
    order: fc
      .subarray<Decorator>(['locked', 'idempotent'], { minLength: 1 })
      .chain((ours) =>
        fc.shuffledSubarray<Decorator>([...ours, 'traced', 'passing'], { minLength: ours.length + 2 }),
      ),
    handle: fc.constantFrom('open', 'open', 'finished', 'root'),
    way: fc.constantFrom(...ways),
    body: fc.constantFrom('deposits', 'deposits', 'reads', 'reads, with the option'),
    branches: fc.integer({ min: 1, max: 3 }),
  });
  // A released client as an argument is rejected if another branch happens to have borrowed it.
  return programs.filter(
    ({ handle, way }) => library !== 'pg' || handle !== 'finished' || way !== 'argument',
  );
}

/** What the manual promises. */
function model({ order, handle, way, body, branches }: Program, row: Row) {
  const hasLock = order.includes('locked');
  // In either order of the two decorators, the lock is the inner one.
  const isChecked =
    order.indexOf(hasLock ? 'locked' : 'idempotent') > order.indexOf('passing') &&
    body !== 'reads, with the option';
  const isReported = isChecked && handle === 'open';
  const isEndHidden = isChecked && handle === 'finished' && row.hidesEnd;
  if ((isReported || isEndHidden) && (way === 'argument' || !row.needsArgument))
    return { errors: Array<string>(branches).fill(REJECTION.code), runs: 0, added: 0, warnings: 1 };
  const runs = hasLock ? branches : 1;
  // Another branch may have borrowed the finished client.
  const isBorrowed = isChecked && handle === 'finished' && row.library === 'pg';
  return {
    errors: [],
    runs,
    ...(!(isReported && body === 'deposits') && { added: body === 'deposits' ? runs : 0 }),
    ...(!isBorrowed && { warnings: isReported || isEndHidden ? 1 : 0 }),
  };
}

type Method = (id: number, passed?: unknown, open?: () => unknown, ...rest: unknown[]) => Promise<void>;

function wrapper(
  around: (proceed: Method, ...args: Parameters<Method>) => Promise<unknown>,
): MethodDecorator {
  return (_owner, _name, descriptor: PropertyDescriptor) => {
    const method = descriptor.value;
    descriptor.value = function (...args: Parameters<Method>) {
      return around(method.bind(this), ...args);
    };
  };
}

function serviceOf({ order, handle, way, body }: Program, name: string, client: Client) {
  const pass = WAYS[way];
  const options = body === 'reads, with the option' ? ({ outerTransaction: 'ignore' } as const) : {};
  const decorators = {
    locked: Locked('account:1', options),
    idempotent: Idempotent(`${name}:<0>`, { fingerprint: false, ...options }),
    traced: wrapper((proceed, ...args) => nextIteration().then(() => proceed(...args))),
    passing: wrapper(async (proceed, id, _passed, _open, ...rest) => {
      if (handle === 'open') return client.begin((tx) => proceed(id, pass(tx), () => tx, ...rest));
      if (handle === 'root') return proceed(id, pass(client.root), undefined, ...rest);
      let later = nothing;
      await client.begin(
        async (tx) => void (later = AsyncResource.bind(() => proceed(id, pass(tx), undefined, ...rest))),
      );
      return later();
    }),
  };
  const work = async (tx: unknown) => {
    const balance = await client.read(tx);
    if (body === 'deposits') await client.write(tx, balance + 1);
  };
  class Service {
    runs = 0;

    async run(_id: number, _passed?: unknown, open?: () => unknown) {
      this.runs++;
      await (open ? work(open()) : client.begin(work));
    }
  }
  const { prototype } = Object.defineProperty(Service, 'name', { value: name });
  const chosen = order.map((one) => decorators[one] as MethodDecorator);
  const plain = Object.getOwnPropertyDescriptor(prototype, 'run');
  Object.defineProperty(prototype, 'run', Reflect.decorate(chosen, prototype, 'run', plain));
  return Service;
}

describeOnDatabases(['postgres'], 'generated programs', (start) => {
  const bank = useAccount(start);

  /** Without a lock, the branches are duplicates of one call. */
  async function observe({ order, branches }: Program, service: { runs: number; run: Method }) {
    const [balance, warned] = [await bank.balance(), warnings().length];
    const ends = await Promise.allSettled(
      Array.from({ length: branches }, (_, id) =>
        service.run(order.includes('locked') ? id : 0, undefined, undefined),
      ),
    );
    return {
      errors: ends.flatMap((end) => (end.status === 'rejected' ? (end.reason.code ?? end.reason) : [])),
      runs: service.runs,
      added: (await bank.balance()) - balance,
      warnings: warnings().length - warned,
    };
  }

  describe.each(Object.entries({ ...LIBRARIES, ...OTHER_LIBRARIES }))('with %s', (name, row) => {
    let client: Client;
    beforeAll(async () => void (client = await row.connect(bank.database)));
    afterAll(() => client.close());

    it('follow the model', async () => {
      const seed = Math.floor(seededRandom(name)() * 2 ** 31);
      const programs = await fc.sample(fc.noBias(programsFor(row)), { seed, numRuns: PROGRAMS });
      const cases = programs.map((program, index) => ({
        program,
        type: serviceOf(program, `Service${index}`, client),
      }));
      const providers = cases.map(({ type }) => type);
      const { module } = await startApplication({ client: client.root, providers });
      const results = [];
      for (const { program, type } of cases)
        results.push({ program, ...(await observe(program, module.get(type))) });

      for (const { program, ...seen } of results) {
        const text = JSON.stringify(program);
        expect({ text, ...seen }).toMatchObject({ text, ...model(program, row) });
      }
    });
  });
});
