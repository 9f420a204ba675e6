/**
 * Runs specs once more with TypeORM 0.3 in the place of 1.x, for the library, for @nestjs/typeorm and for every other package.
 * Called at the top of a spec whose first line mocks 'typeorm'.
 */
export function describeWithTypeOrm03(...specs: readonly string[]): void {
  // TypeORM has one driver for MariaDB and MySQL.
  const databases = jest.requireActual<{ describeOnEachDialect: unknown }>('../support/databases');
  jest.doMock('../support/databases', () => ({
    ...databases,
    describeOnEachDatabase: databases.describeOnEachDialect,
  }));
  describe('With TypeORM 0.3', () => {
    it('in the place of 1.x', () => {
      const { getConnection } = jest.requireMock<{ getConnection?: unknown }>('typeorm');
      expect(getConnection).toBeDefined(); // 1.x has it no longer
    });
    for (const spec of specs) jest.requireActual<object>(`./${spec}.spec`);
  });
}
