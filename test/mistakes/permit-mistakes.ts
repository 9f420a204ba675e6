const ON_POSTGRES = { spec: 'test/guarantees/locks/races/permits.matrix.spec.ts', on: 'postgres' };

/** Mistakes in the permits of SQL stores. */
export const PERMIT_MISTAKES = [
  {
    ...ON_POSTGRES,
    name: 'a semaphore has one slot too many',
    file: 'core/store/permit-slots.ts',
    instead: '{ length: permits }',
    write: '{ length: permits + 1 }',
    test: 'on PostgreSQL follow the model',
  },
  {
    ...ON_POSTGRES,
    name: 'a search for a permit gives up after one slot',
    file: 'core/acquisition/slot-search.ts',
    instead: 'candidates.length === 0',
    write: 'candidates.length >= 0',
    test: 'on PostgreSQL follow the model',
  },
  {
    ...ON_POSTGRES,
    name: 'a search without a response does not release its slot',
    file: 'core/acquisition/acquire-tries.ts',
    instead: 'this.releaseUnused(pending, cause',
    write: 'this.releaseUnused({ ...pending, claim }, cause',
    test: 'the response to a grant is lost',
  },
];
