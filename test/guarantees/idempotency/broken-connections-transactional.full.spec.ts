import { describeWithServers } from '../../support/servers/index.js';
import { databases } from '../../support/databases.js';
import { elsewhere } from '../../support/owners.js';
import { BreakingLine, untilPaid, wordOf, type Break } from './broken-connections.js';
import { effect, TransactionalPlace, type Replica } from './transactional-place.js';

const MODES = ['first', 'inside'] as const;
type Mode = (typeof MODES)[number];

interface Outcome {
  /** Describes the call: which of its requests lost the connection, and how. */
  readonly what: string;
  readonly reported: string;
  readonly retryResult: string;
  readonly effectsWhenReported: number;
  readonly effects: number;
}

/** Replicas of an application whose calls write into the database that keeps the records. */
class Replicas {
  constructor(readonly place: TransactionalPlace) {}

  async sufferAll(): Promise<Outcome[]> {
    const begun: Promise<Outcome[]>[] = [];
    for (const mode of MODES) {
      const places = Array.from({ length: await this.#requestsOf(mode) }, (_, i) => i + 1);
      // Test a long outage only at the call's first database request and its last two. Only these leave state behind:
      // they claim the record, complete it, and COMMIT.
      const last = places.slice(-2);
      for (const place of [1, ...last])
        begun.push((await this.#replica()).suffer(mode, [place], 'before the response arrives', 12_000));
      begun.push((await this.#replica()).suffer(mode, places, 'before the response arrives', 200));
      begun.push((await this.#replica()).suffer(mode, last, 'before the request arrives', 200));
    }
    return (await Promise.all(begun)).flat();
  }

  async #requestsOf(mode: Mode): Promise<number> {
    const replica = await this.#replica();
    const { line, send } = replica;
    await untilPaid(() => send(mode, `warm ${mode}`));
    line.breakAt(Infinity, 'and stays unresponsive', 0);
    await send(mode, `counted ${mode}`);
    const { requests } = line;
    await replica.stop();
    return requests;
  }

  async #replica(): Promise<LinkedReplica> {
    const url = new URL((this.place.plain.options as { readonly url: string }).url);
    const line = await BreakingLine.to(Number(url.port));
    url.port = String(line.port);
    return new LinkedReplica(this.place, line, await this.place.replica({ url: url.href }));
  }
}

class LinkedReplica {
  constructor(
    private readonly place: TransactionalPlace,
    readonly line: BreakingLine,
    private readonly replica: Replica,
  ) {}

  readonly send = (claim: Mode, key: string): Promise<string> => {
    const options = { transactional: { claim }, waitMs: 0, onCrash: 'reject' } as const;
    return elsewhere(() => this.replica.service.runOnce(key, options, effect(key, 'paid')));
  };

  /**
   * Makes one call for each number in `places`, in sequence, and breaks the connection at that request of the call.
   * Each call is then retried until it succeeds.
   */
  async suffer(mode: Mode, places: readonly number[], how: Break, outageMs: number): Promise<Outcome[]> {
    const outcomes: Outcome[] = [];
    await untilPaid(() => this.send(mode, `warm: ${mode} ${how} ${outageMs} ${places.join()}`));
    for (const place of places) {
      const what = `claimed ${mode}, broken at request ${place} ${how}, for ${outageMs} ms`;
      this.line.breakAt(place, how, outageMs);
      const reported = await this.send(mode, what).catch(wordOf);
      const effectsWhenReported = await this.#effectsOf(what);
      await this.line.healed;
      const retryResult = await untilPaid(() => this.send(mode, what));
      outcomes.push({
        what,
        reported,
        effectsWhenReported,
        retryResult,
        effects: await this.#effectsOf(what),
      });
    }
    await this.stop();
    return outcomes;
  }

  async stop(): Promise<void> {
    await this.replica.stop();
    await this.line.stop();
  }

  async #effectsOf(key: string): Promise<number> {
    return (await this.place.effectsOf(key)).length;
  }
}

describeWithServers(['postgres', 'mariadb'], 'a transactional call whose connection breaks', () => {
  const places: TransactionalPlace[] = [];
  let outcomes: Record<string, readonly Outcome[]>;

  beforeAll(async () => {
    const started = await Promise.all([databases.postgres.start(), databases.mariadb.start()]);
    for (const database of started) places.push(await TransactionalPlace.on(database));
    const [onPostgres, onMariaDb] = await Promise.all(places.map((place) => new Replicas(place).sufferAll()));
    outcomes = { PostgreSQL: onPostgres!, MariaDB: onMariaDb! };
  });
  afterAll(() => Promise.all(places.map((place) => place.stop())));

  describe.each(['PostgreSQL', 'MariaDB'])('to %s, at any request', (name) => {
    it('reports its true outcome: committed, not started or unknown', () => {
      const wrong = outcomes[name]?.filter(
        ({ reported, effectsWhenReported }) =>
          !reported.startsWith('unknown') && (reported === 'paid' ? 1 : 0) !== effectsWhenReported,
      );
      expect(wrong).toEqual([]);
    });

    it('happens once, and the retry is replayed or runs once the connection is back', () => {
      const wrong = outcomes[name]?.filter(
        (outcome) => outcome.retryResult !== 'paid' || outcome.effects !== 1,
      );
      expect(wrong).toEqual([]);
    });
  });
});
