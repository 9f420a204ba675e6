// The bytes that a request allocates are steadier than its time. `node bench/allocations.mjs PATH --functions` shows who
// allocates them.
//
// A request that stays reachable after its response also costs CPU in the garbage collector. If a path exceeds that limit,
// look for a function literal that is assigned directly to a property, or for a long-lived `Set` or `Map` that each call
// enters: see transient-collections.ts.
import { join } from 'node:path';

import { REPOSITORY } from '../architecture/repository-files.js';
import { NAME, packLibrary, run, type PackedLibrary } from '../packaging/packed-library.js';
import { describeWithServers } from '../support/servers/index.js';

/** Measured kilobytes per request, including those of Nest, TypeORM and the drivers. Lower a figure when its path improves. */
const ALLOCATED_KB = {
  lock: 76,
  route: 138,
  replay: 94,
  update: 204,
  save: 410,
  entities: 776,
  'no-locks': 268,
  transaction: 210,
  book: 629,
};
const ALLOWED_GROWTH = 1.1;
/** Bytes per request. Release 1.0 exceeds each limit. */
const PROMOTED_LIMITS = { lock: 2_500, route: 6_000, replay: 5_000, update: 7_500, save: 18_000 };

describeWithServers(['redis', 'postgres'], "a request with the README's options", () => {
  let library: PackedLibrary;
  let bytes: Record<string, { allocated: number; promoted: number }>;

  beforeAll(() => {
    library = packLibrary();
    const installed = join(library.project().folder, 'node_modules', NAME);
    bytes = JSON.parse(run(process.execPath, ['bench/allocations.mjs', '--library', installed], REPOSITORY));
  }, 900_000);
  afterAll(() => library.remove());

  it.each(Object.entries(ALLOCATED_KB))(
    'on the path %s allocates less than a tenth more than %d kB',
    (path, measured) => {
      expect(bytes[path]!.allocated / 1_000).toBeLessThan(measured * ALLOWED_GROWTH);
    },
  );

  it.each(Object.entries(PROMOTED_LIMITS))(
    "on the path %s moves less than %d bytes to V8's old generation",
    (path, limit) => {
      expect(bytes[path]!.promoted).toBeLessThan(limit);
    },
  );
});
