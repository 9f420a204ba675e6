import { Opened } from '../support/opened.js';
import { describeWithServers } from '../support/servers/index.js';
import { packLibrary, type PackedLibrary } from './packed-library.js';
import { PAID_ONCE, payWith, peersAt } from './peer-ranges.js';

/** For an installation, or the build: seconds, and minutes on a busy machine. */
jest.setTimeout(600_000);

describeWithServers(['redis', 'postgres'], 'the packed library, with TypeORM 0.3', () => {
  const opened = new Opened();
  let library: PackedLibrary;

  beforeAll(() => void (library = packLibrary()));
  afterAll(() => library.remove());

  it.each([10, 11])('charges once and rejects a stale write on Nest %i', async (nest) => {
    const peers = {
      ...peersAt('newest', library),
      '@nestjs/common': nest,
      '@nestjs/core': nest,
      '@nestjs/terminus': 11,
      typeorm: '0.3',
    };
    expect(await payWith(peers, library, opened)).toEqual(PAID_ONCE);
  });
});
