import { scan } from './sql-scanner.js';

describe('the SQL scanner', () => {
  it.each(['postgres', 'sqlite', 'mysql'] as const)(
    'reads a number or a placeholder as one token, on %s',
    (dialect) => {
      expect([...scan(dialect, '($12,345)')].map(({ text }) => text)).toEqual(['(', '$12', ',', '345', ')']);
    },
  );

  it('finds a dollar quote, a comment or a word directly after digits', () => {
    const kinds = [...scan('postgres', '12$$;$$ $34--;\n56from')].map(({ kind }) => kind);
    expect(kinds).toEqual(['sign', 'text', 'sign', 'sign', 'word']);
  });
});
