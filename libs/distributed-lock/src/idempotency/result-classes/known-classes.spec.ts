import { toTypedJson } from '../serialization/typed-json.js';
import { KnownClasses } from './known-classes.js';

class Invoice {}
class Unregistered {
  id = 1;
}

function setUp() {
  const counts = { indexed: 0, searched: 0 };
  const metadataOf = (target: new () => object) => ({
    target,
    tableNameWithoutPrefix: target.name,
    tableType: 'regular',
    lazyRelations: [],
    get allEmbeddeds() {
      counts.indexed += 1;
      return [];
    },
    create: () => new target(),
  });
  const dataSource = { entityMetadatas: [metadataOf(Invoice)] };
  const known = new KnownClasses();
  known.add({ dataSources: () => ((counts.searched += 1), [{ dataSource }]) });
  return { counts, known, dataSource, metadataOf };
}

describe('KnownClasses', () => {
  it('indexes the entities once, however often a class is not found', () => {
    const { counts, known } = setUp();
    for (let i = 0; i < 100; i += 1)
      expect([known.classOf(new Unregistered()), known.named('typeorm:other')]).toEqual([
        undefined,
        undefined,
      ]);
    expect(counts.indexed).toBe(1);
  });

  it('is asked once for all instances of an unregistered class in a result', () => {
    const { counts, known } = setUp();
    const result = Array.from({ length: 100 }, () => new Unregistered());
    expect(() => toTypedJson(result, { classes: {}, known, toReturn: true })).toThrow('Unregistered');
    expect(counts.searched).toBe(1);
  });

  it('finds the entities of a DataSource that is initialized later', () => {
    const { known, dataSource, metadataOf } = setUp();
    expect(known.classOf(new Unregistered())).toBeUndefined();
    dataSource.entityMetadatas = [metadataOf(Unregistered)];
    expect(known.classOf(new Unregistered())?.name).toBe('typeorm:Unregistered');
  });
});
