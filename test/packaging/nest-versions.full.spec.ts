import { Opened } from '../support/opened.js';
import { inRotation } from '../support/rotation.js';
import { describeWithServers } from '../support/servers/index.js';
import { packLibrary, type PackedLibrary } from './packed-library.js';
import { PAID_ONCE, payWith } from './peer-ranges.js';

/** For an installation, or the build: seconds, and minutes on a busy machine. */
jest.setTimeout(600_000);

describeWithServers(['redis', 'postgres'], 'the packed library', () => {
  const opened = new Opened();
  let library: PackedLibrary;

  beforeAll(() => void (library = packLibrary()));
  afterAll(() => library.remove());

  it.each(
    inRotation([
      { nest: 10, typeorm: '0.3' },
      { nest: 11, typeorm: '0.3' },
      { nest: 12, typeorm: '1' },
    ]),
  )(
    'installs beside Nest $nest and its Terminus, charges once and rejects a stale write',
    async ({ nest, typeorm }) => {
      const peers = {
        '@nestjs/common': nest,
        '@nestjs/core': nest,
        '@nestjs/terminus': nest,
        '@opentelemetry/api': 1,
        ioredis: 5,
        pg: 8,
        'prom-client': 15,
        typeorm,
      };
      expect(await payWith(peers, library, opened)).toEqual(PAID_ONCE);
    },
  );
});
