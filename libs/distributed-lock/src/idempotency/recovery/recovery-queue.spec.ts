import { gate, settled } from '../../../test/lock-bench.js';
import { RecoveryQueue } from './recovery-queue.js';

/** The visits hang until `finish` opens. */
function setUp(slots: { readonly perMethod: number; readonly total: number }) {
  const finish = gate();
  const visited: string[] = [];
  const queue = new RecoveryQueue(slots, (_, { id, version }) => {
    visited.push(`${id} v${version}`);
    return finish.passed;
  });
  const add = (method: string, id: string, version = 1) => queue.add(method, { id, fence: 1, version });
  return { queue, add, finish, visited };
}

it('runs no more recoveries of all methods than it has slots', async () => {
  const { add, finish, visited } = setUp({ perMethod: 1, total: 1 });
  add('pay', 'a');
  add('mail', 'b');
  expect(visited).toEqual(['a v1']);
  finish.open();
  await settled();
  expect(visited).toEqual(['a v1', 'b v1']);
});

it('queues at most 50,000 calls of a method, and still updates those that wait', async () => {
  const { queue, add, finish, visited } = setUp({ perMethod: 1, total: Infinity });
  for (let id = 0; id <= 50_001; id += 1) add('pay', String(id));
  add('pay', '1', 2);
  expect(queue.lengthOf('pay')).toBe(50_000);
  finish.open();
  await finish.passed;
  queue.clear();
  expect(visited).toEqual(['0 v1', '1 v2']);
});

it('gains no slot when a recovery ends that has given up its slot', async () => {
  const overdue = gate();
  const visited: string[] = [];
  const queue = new RecoveryQueue({ perMethod: 1, total: 1 }, (_, { id }, freeSlot) => {
    visited.push(id);
    if (id === 'overdue') void Promise.resolve().then(freeSlot);
    return id === 'overdue' ? overdue.passed : gate().passed;
  });
  for (const id of ['overdue', 'b', 'c']) queue.add('pay', { id, fence: 1, version: 1 });
  await settled();
  overdue.open();
  await settled();
  expect(visited).toEqual(['overdue', 'b']);
});
