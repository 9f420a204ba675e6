// The self-test reads the catalog in small queries, however many entities are fenced.
import { Entity, PrimaryColumn } from 'typeorm';

import { FencedBy, LockTokenColumn } from 'nestjs-distributed-lock/typeorm';

import { describeOnEachDialect } from '../../support/databases.js';
import { withOwners } from '../../support/owners.js';
import { SentStatements } from '../../support/sent-statements.js';

const ENTITIES = Array.from({ length: 21 }, (_, index) => {
  @Entity(`part_${index}`)
  @FencedBy(`part-${index}:<id>`)
  class Part {
    @PrimaryColumn('int') id!: number;
    @LockTokenColumn() lockToken!: number;
  }
  return Part;
});

describeOnEachDialect('many fenced entities', (start) => {
  it('are checked in queries of at most 20 tables, including the last entity', () =>
    withOwners(
      start,
      async (owners) => {
        const sent = new SentStatements();
        const { dataSource: plain } = await owners.add({ plain: true });
        await plain.query(`ALTER TABLE part_20 DROP COLUMN ${plain.driver.escape('lockToken')}`);
        const { locks } = await owners.add({}, { logger: sent });

        await expect(locks.withLock('part-0:1', () => 'ran')).rejects.toThrow('part_20 has no column');
        expect(sent.take().flatMap((sql) => sql.match(/ AS position,/g)?.length ?? [])).toEqual([20, 1]);
      },
      ENTITIES,
    ));
});
