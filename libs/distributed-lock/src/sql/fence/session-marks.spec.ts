import { advisoryMarks, markedToken, nameMark, replacedName } from './session-marks.js';

const ownerOf = (key: string, token: number) => ({
  key,
  template: key,
  store: 'default',
  qualifiedKey: key,
  token,
});

describe('The mark of a session', () => {
  const [first, second, third] = [ownerOf('a', 1), ownerOf('b', 2), ownerOf('c', 1_797_623_008_814_000)];
  const owners = [first, second, third];

  it('shows the token of each key, also of those that do not fit into the name', () => {
    const name = /'(.*)'/.exec(nameMark('billing', owners))![1]!;
    const locks = [...advisoryMarks(owners)!.matchAll(/\((-?\d+), (-?\d+)\)/g)];
    const advisory = Object.fromEntries(
      locks.map(([, id, value]) => [Number(id) >>> 0, String(Number(value) >>> 0)]),
    );

    expect([...owners, ownerOf('d', 4)].map((owner) => markedToken({ name, advisory }, owner))).toEqual([
      ...owners.map(({ token }) => token),
      undefined,
    ]);
  });

  it('takes no advisory lock for two keys', () => {
    expect(advisoryMarks([first, second])).toBeUndefined();
  });

  it('reports the name that it has replaced, without an earlier mark', () => {
    const replaced = (name: string) => replacedName([{ rows: [] }, { rows: [{ application_name: name }] }]);

    expect(replaced('billing')).toEqual({ name: 'billing', hadMark: false });
    expect(replaced('billing lock:3q2_7wAA.hp7ce1rb4k')).toEqual({ name: 'billing', hadMark: true });
  });

  it('has replaced no name if the response is that of a single statement', () => {
    expect(replacedName({ rows: [{ application_name: 'billing' }] })).toBeUndefined();
  });
});
