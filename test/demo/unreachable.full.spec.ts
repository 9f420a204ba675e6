import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';

import { InputError } from '../../apps/demo-harness/src/command-line/input-error.js';
import { storeChoice } from '../../apps/demo-harness/src/command-line/demo-options.js';
import { openBook } from '../../apps/demo-harness/src/run/open-book.js';
import { storageFor } from '../../apps/demo-harness/src/storage/storage-settings.js';

const CLOSED_PORT = '127.0.0.1:1';
const REFUSED = `connect ECONNREFUSED ${CLOSED_PORT}`;

describe('a store that cannot be reached', () => {
  const folder = mkdtempSync(join(tmpdir(), 'demo-spec-'));
  afterAll(() => rmSync(folder, { recursive: true }));

  it.each([
    [`redis://:s3cret@${CLOSED_PORT}`, `Redis at redis://${CLOSED_PORT} is unavailable: ${REFUSED}`],
    [
      `redis+sentinel://:s3cret@${CLOSED_PORT}/billing`,
      `Redis at billing, watched by the sentinels ${CLOSED_PORT} is unavailable`,
    ],
    [
      `redis+cluster:redis://:s3cret@${CLOSED_PORT}`,
      `Redis at the cluster of ${CLOSED_PORT} is unavailable: `,
    ],
    [
      `redlock:redis://:s3cret@${CLOSED_PORT},redis://127.0.0.1:2,redis://127.0.0.1:3`,
      `${CLOSED_PORT}: ${REFUSED}; `,
    ],
    [`postgres://u:s3cret@${CLOSED_PORT}/db`, REFUSED],
    [`postgres+advisory://u:s3cret@${CLOSED_PORT}/db`, REFUSED],
    [`mysql://u:s3cret@${CLOSED_PORT}/db`, REFUSED],
    [`mysql+getlock://u:s3cret@${CLOSED_PORT}/db`, REFUSED],
    [`etcd:http://u:s3cret@${CLOSED_PORT}`, `etcd at http://${CLOSED_PORT} is unavailable: ${REFUSED}`],
    [`consul:http://:s3cret@${CLOSED_PORT}`, REFUSED],
    [`zookeeper:u:s3cret@${CLOSED_PORT}`, `ZooKeeper at ${CLOSED_PORT} is unavailable: ${REFUSED}`],
  ])('reports %s before a process is started, in one line and without the password', async (url, why) => {
    const choice = storeChoice(url);
    const error: unknown = await openBook(storageFor(choice, folder, 'spec'), [], choice, 1_200).catch(
      (each: unknown) => each,
    );
    expect(error).toBeInstanceOf(InputError);
    const { message } = error as InputError;
    expect(message).toContain(`the store cannot be used: `);
    expect(message).toContain(why);
    expect(message).toMatch(/^[^\n]+; check --store, or omit it$/);
    expect(message).not.toContain('s3cret');
  });
});
