import { Column, Entity, PrimaryColumn, VersionColumn, type DataSource } from 'typeorm';
import { describeOnEachDialect, type TestDatabase } from '../../../support/databases.js';

@Entity()
class Note {
  @PrimaryColumn('int') id!: number;
  @Column('text') text!: string;
  @VersionColumn({ type: 'int' }) version!: number;
}

describeOnEachDialect('the advice on optimistic locking in docs/start/choose.md', (start) => {
  let database: TestDatabase;
  let source: DataSource;

  beforeAll(async () => {
    database = await start();
    source = await database.connect({ entities: [Note], synchronize: true });
  });
  afterAll(async () => {
    await source.destroy();
    await database.stop();
  });

  async function loadTwice(id: number) {
    const notes = source.getRepository(Note);
    await notes.insert({ id, text: 'original' });
    const load = () => notes.findOneByOrFail({ id });
    return { notes, load, first: await load(), second: await load() };
  }

  it('save() loses a concurrent edit despite @VersionColumn()', async () => {
    const { notes, load, first, second } = await loadTwice(1);
    await notes.save(Object.assign(first, { text: 'first' }));
    await notes.save(Object.assign(second, { text: 'second' }));
    expect(await load()).toMatchObject({ text: 'second' });
  });

  it('update() by id and version detects it', async () => {
    const { notes, load, first, second } = await loadTwice(2);
    const edit = ({ id, version }: Note, text: string) => notes.update({ id, version }, { text });
    expect(await edit(first, 'first')).toMatchObject({ affected: 1 });
    expect(await edit(second, 'second')).toMatchObject({ affected: 0 });
    expect(await load()).toMatchObject({ text: 'first', version: 2 });
  });
});
