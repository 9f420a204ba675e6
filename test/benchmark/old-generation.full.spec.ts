// A request that stays reachable after its response costs CPU in the garbage collector. If a path exceeds its limit,
// look for a function literal that is assigned directly to a property, or for a long-lived `Set` or `Map` that each call
// enters: see transient-collections.ts.
import { join } from 'node:path';

import { REPOSITORY } from '../architecture/repository-files.js';
import { NAME, packLibrary, run, type PackedLibrary } from '../packaging/packed-library.js';
import { describeWithServers } from '../support/servers/index.js';

/** Bytes per request, including those of Nest, TypeORM and the drivers. Release 1.0 exceeds each limit. */
const LIMITS = { lock: 2_500, route: 6_000, replay: 5_000, update: 7_500, save: 18_000 };

describeWithServers(['redis', 'postgres'], "a request with the README's options", () => {
  let library: PackedLibrary;
  let bytes: Record<string, number>;

  beforeAll(() => {
    library = packLibrary();
    const installed = join(library.project().folder, 'node_modules', NAME);
    bytes = JSON.parse(run(process.execPath, ['bench/old-generation.mjs', installed], REPOSITORY));
  }, 900_000);
  afterAll(() => library.remove());

  it.each(Object.entries(LIMITS))(
    "on the path %s moves less than %d bytes to V8's old generation",
    (path, limit) => {
      expect(bytes[path]).toBeLessThan(limit);
    },
  );
});
