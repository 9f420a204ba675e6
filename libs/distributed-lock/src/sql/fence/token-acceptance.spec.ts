import { type FenceBench, fenceBench } from '../../../test/fence-bench.js';
import { FenceRows } from './fence-rows.js';
import { TokenAcceptance } from './token-acceptance.js';

describe('A received token', () => {
  const received = { key: 'a', qualifiedKey: 'a', store: 'default', storeId: 'custom:default', token: 41 };
  let bench: FenceBench;
  let rows: FenceRows;

  beforeEach(async () => {
    bench = await fenceBench();
    rows = new FenceRows(bench.database, () => true);
  });
  afterEach(() => bench.close());

  const accept = () => new TokenAcceptance('sqlite', rows).accept(bench.session, received, 1_000);
  const raiseTo = (token: number) => rows.raise(bench.other, { ...received, token, ownerId: 'owner' });

  it('costs one read if the fence has it already', async () => {
    await raiseTo(41);

    expect([await accept(), bench.take().length]).toEqual(['newest', 1]);
  });

  it('raises the fence if it is newer', async () => {
    await raiseTo(40);

    expect(await accept()).toBe('raised');
    expect(await rows.read(bench.other, 'a')).toMatchObject({ token: 41, ownerId: '' });
  });

  it('is accepted if its owner raises the fence at the same moment, and that owner stays', async () => {
    bench.before(/^INSERT/, () => raiseTo(41));

    expect(await accept()).toBe('newest');
    expect(await rows.read(bench.other, 'a')).toMatchObject({ token: 41, ownerId: 'owner' });
  });

  it('is rejected if a successor raises the fence at the same moment', async () => {
    bench.before(/^INSERT/, () => raiseTo(42));

    await expect(accept()).rejects.toMatchObject({ code: 'FENCED_OUT' });
  });
});
