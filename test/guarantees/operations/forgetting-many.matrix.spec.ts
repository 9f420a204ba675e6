// An operator forgets the stopped calls of one cause in one step, and changes no call that was not shown.

import { Logger } from '@nestjs/common';

import { warningsIn } from '../../../libs/distributed-lock/test/spied-warnings.js';
import { StoppedCalls } from '../../../libs/distributed-lock/test/step-internals.js';
import { eventually } from '../../support/eventually.js';
import { runCommand, runSuggested } from '../../support/processes/command-line.js';
import { redisCommand } from '../../support/servers/redis-command.js';
import { describeOn } from '../../support/stores.js';
import { type Replica, Replicas, STOPPED } from '../idempotency/crashing-replicas.js';

const REASON = 'Not on the statement';
const keysOf = (calls: readonly { key: string }[]) => calls.map(({ key }) => key).sort();
const logged = (code: string) => warningsIn(jest.spyOn(Logger.prototype, 'warn'), code);

/** Fails each payment with an unknown outcome, and lets a retry meet it. */
async function stop({ pay }: Replica, ...ids: string[]): Promise<void> {
  for (const id of ids) {
    await pay(() => Promise.reject(Object.assign(new Error('lost'), { outcome: 'unknown' })), id);
    expect(await pay(() => 'ran', id)).toBe(STOPPED);
  }
}

describeOn(['memory', 'redis', 'postgres', 'mariadb', 'sqlite'], 'A selection of stopped calls', (start) => {
  const replicas = new Replicas(start);
  beforeEach(() => jest.spyOn(Logger.prototype, 'warn').mockClear());

  async function look(...ids: string[]) {
    const replica = await replicas.boot({ call: { onCrash: 'reject' } });
    await stop(replica, ...ids);
    const { selection } = replica.calls.inspector;
    const scope = { text: 'PAYMENT:a' };
    const { calls, revision } = await selection.select(scope);
    const forget = (by = selection) => by.forget(scope, { revision, reason: REASON });
    return { ...replica, shown: calls, forget, selection };
  }

  it('is forgotten in one step, and each call is logged with its key and the reason', async () => {
    const { shown, forget, pay } = await look('a1', 'a2', 'b1');
    expect(keysOf(shown)).toEqual(['payment:a1', 'payment:a2']);
    expect(await forget()).toMatchObject({ outcome: 'changed' });
    expect(logged('CALL_SETTLED')).toEqual([
      expect.stringMatching(/"payment:a1".*Not on the statement/),
      expect.stringMatching(/"payment:a2".*Not on the statement/),
    ]);
    for (const id of ['a1', 'a2']) expect(await pay(() => 'ran', id)).toBe('ran');
    expect(await pay(() => 'ran', 'b1')).toBe(STOPPED);
  });

  it('leaves a call that began after the look', async () => {
    const replica = await look('a1', 'a2');
    await new Promise((resolve) => setTimeout(resolve, 2)); // a revision counts milliseconds
    await stop(replica, 'a3');
    expect(keysOf((await replica.forget()).forgotten)).toEqual(['payment:a1', 'payment:a2']);
    expect(await replica.pay(() => 'ran', 'a3')).toBe(STOPPED);
  });

  it('changes nothing if one of its calls has run and stopped again', async () => {
    const replica = await look('a1', 'a2');
    await replica.calls.forget('payment:a1');
    await stop(replica, 'a1');
    expect(await replica.forget()).toMatchObject({ outcome: 'moved-on', forgotten: [] });
    expect(await replica.calls.unfinished()).toHaveLength(2);
  });

  it('has no call with steps, and none that runs', async () => {
    const { calls, selection, begin } = await look('a1');
    const charge = () => Promise.reject(new Error('timeout'));
    await calls
      .runOnce('payment:a2', {}, (attempt) => attempt.step('charge', {}, charge, { onUnknown: 'reject' }))
      .catch(() => undefined);
    await begin('a3');
    expect(keysOf(await calls.unfinished())).toEqual(['payment:a1', 'payment:a2']);
    expect(keysOf((await selection.select({ text: 'payment' })).calls)).toEqual(['payment:a1']);
  });

  it('gives each call to one of two operators', async () => {
    const ids = Array.from({ length: 12 }, (_, i) => `a${i}`);
    const { forget, shown } = await look(...ids);
    const other = await replicas.boot();
    const reports = await Promise.all([forget(), forget(other.calls.inspector.selection)]);
    expect(keysOf(reports.flatMap(({ forgotten }) => forgotten))).toEqual(keysOf(shown));
  });

  it('does not change a call for which another operator is entering a result', async () => {
    const { forget, shown, pay } = await look('a1');
    const other = await replicas.boot();
    let report: unknown;
    other.state.beforeResolve = async () => (report = await forget());
    const { id, revision } = shown[0]!;
    const change = { action: 'resolve', result: '"paid"', revision, reason: 'Charged' } as const;
    expect(await other.calls.inspector.change({ key: id }, change)).toMatchObject({ outcome: 'changed' });
    expect(report).toMatchObject({ outcome: 'partial', forgotten: [] });
    expect(await pay(() => 'ran', 'a1')).toBe('paid');
  });

  it.each([
    [' ', 'a-1', REASON],
    ['payment', 'abcdef12', REASON],
    ['payment', 'a-1', ' '],
  ])('rejects the text "%s" with the revision "%s" and the reason "%s"', async (text, revision, reason) => {
    const { selection } = await look();
    await expect(selection.forget({ text }, { revision, reason })).rejects.toThrow(/^Nothing was changed/);
  });
});

describeOn(['redis', 'postgres'], 'forget --all', (start) => {
  const replicas = new Replicas(start);

  it('is reached from a log line, shows the calls first, and has a replica log each of them', async () => {
    const address = replicas.place.place!;
    const replica = await replicas.boot({ address });
    const ids = Array.from({ length: 60 }, (_, i) => `it's "${i}"`);
    await stop(replica, ...ids);
    jest.spyOn(Logger.prototype, 'warn').mockClear();

    const { said } = await runSuggested(warningsIn(replicas.errors, 'CALL_STOPPED')[0]!);
    const list = await runSuggested(said.split('with this cause')[1]!);
    expect(list).toMatchObject({ code: 1, said: expect.stringContaining('60 stopped calls match') });
    for (const id of ids) expect(list.said).toContain(`payment:${id}`);
    expect(await runSuggested(list.said)).toMatchObject({
      code: 2,
      complained: expect.stringContaining('give a reason'),
    });
    expect(await replica.calls.unfinished()).toHaveLength(60);

    const done = await runSuggested(list.said, '--reason', REASON);
    expect(done.code).toBe(0);
    expect(done.said.match(/^\[CALL_SETTLED\].*"payment:it's.*Not on the statement$/gm)).toHaveLength(60);
    expect(await replica.calls.unfinished()).toEqual([]);
    await eventually(async () => {
      await replica.clock.advance(5_000);
      expect(new Set(logged('CALL_SETTLED')).size).toBe(60);
    }, 20_000);
    expect(await runSuggested(list.said, '--reason', REASON)).toMatchObject({ code: 1 });
  });

  it('is not offered an all-clear by calls, if the search has failed', async () => {
    const gap = { message: 'Stopped calls may be missing, because the search for them has failed: timeout.' };
    const search = jest.spyOn(StoppedCalls.prototype, 'search').mockResolvedValue({ calls: [], gap });
    const calls = (...more: string[]) => runCommand(['calls', ...more], replicas.place.place);
    try {
      for (const { code, said } of [await calls(), await calls('payment')]) {
        expect([code, said]).toEqual([1, expect.stringContaining(gap.message)]);
        expect(said).not.toMatch(/No call/);
      }
      expect(JSON.parse((await calls('--json')).said)).toMatchObject({ calls: [], incomplete: gap.message });
    } finally {
      search.mockRestore();
    }
  });

  it('is told by calls when an index was last completed', async () => {
    const scannedAt = '2026-03-01T06:00:00.000Z';
    const search = jest
      .spyOn(StoppedCalls.prototype, 'search')
      .mockResolvedValue({ calls: [], gap: undefined, scannedAt });
    const calls = (...more: string[]) => runCommand(['calls', ...more], replicas.place.place);
    try {
      expect(await calls()).toMatchObject({
        code: 0,
        said: expect.stringContaining(`last scan, at ${scannedAt}`),
      });
      expect(JSON.parse((await calls('--json')).said)).toMatchObject({ scannedAt });
    } finally {
      search.mockRestore();
    }
  });

  it.each([
    ['resolve', 'payment', '--all'],
    ['forget', '--all'],
    ['forget', 'payment', '--all', '--caller', '7'],
  ])('rejects: %s %s', async (...words) => {
    expect(await runCommand(words, replicas.place.place)).toMatchObject({ code: 2 });
  });
});

describeOn(['redis'], 'calls', (start) => {
  const replicas = new Replicas(start);
  const said = async (...more: string[]) =>
    (await runCommand(['calls', '--namespace', replicas.namespace, ...more], replicas.place.place)).said;
  beforeEach(async () => stop(await replicas.boot({ call: { onCrash: 'reject' } }), 'mine'));

  it("shows no other namespace's stopped calls in a scan, and no other tenant's in a list", async () => {
    expect(await said('--scan')).toContain('payment:mine');
    expect(await said('--scan', '--namespace', 'staging')).not.toContain('payment:mine');
    expect(await said()).toContain('payment:mine');
    expect(await said('--tenant', 'north')).not.toContain('payment:mine');
  });

  it('adds a missing call to the index with --scan', async () => {
    await said();
    await redisCommand(Number(new URL(replicas.place.place!).port), 'DEL', 'idempotency:open');
    expect(await said()).not.toContain('payment:mine');
    await said('--scan');
    expect(await said()).toContain('payment:mine');
  });
});
