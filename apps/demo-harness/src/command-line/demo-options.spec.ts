import { existsSync } from 'node:fs';

import { readOptions } from './demo-options.js';
import { InputError } from './input-error.js';

describe('the options of the demo', () => {
  it('have defaults for a run that needs nothing', () => {
    const options = readOptions([]);
    expect(options).toMatchObject({
      workers: 4,
      store: { kind: 'embedded' },
      faults: 'all',
      unsafe: false,
      json: false,
      servePort: null,
    });
    const { input, seed } = options as Exclude<typeof options, 'help'>;
    expect(existsSync(input)).toBe(true);
    expect(Number.isSafeInteger(seed)).toBe(true);
  });

  it('are taken as given', () => {
    const args = '--input a.csv --workers 2 --faults kill --seed 9007199254740991 --unsafe --json'.split(' ');
    expect(readOptions(args)).toEqual({
      input: 'a.csv',
      workers: 2,
      store: { kind: 'embedded' },
      faults: 'kill',
      seed: 9007199254740991,
      unsafe: true,
      json: true,
      servePort: null,
    });
  });

  it.each([
    ['--serve', 3000],
    ['--serve --port 8080 --unsafe', 8080],
    ['--port 0 --serve --store sqlite:a.db --input a.csv', 0],
  ])('say with %s to take payments from port %d on', (args, servePort) => {
    expect(readOptions(args.split(' '))).toMatchObject({ servePort });
  });

  it('know the store', () => {
    expect(readOptions(['--store', 'sqlite:a/b.db'])).toMatchObject({
      store: { kind: 'sqlite', file: 'a/b.db' },
    });
  });

  it.each([
    [['--worker', '4'], "Unknown option '--worker'"],
    [['file.csv'], "Unexpected argument 'file.csv'"],
    [['--seed'], "Option '--seed <value>' argument missing"],
    [['--seed', '-1'], '--seed "-1" is not a whole number from 0'],
    [['--workers', '-1'], '--workers "-1" is not a whole number from 1 to 32'],
    [['--json', '-1'], "Option '--json' does not take an argument"],
    [['-1'], "Unknown option '-1'"],
    [['--json=yes'], "Option '--json' does not take an argument"],
    [['--workers', '0'], '--workers "0" is not a whole number from 1 to 32'],
    [['--workers', '33'], '--workers "33" is not a whole number'],
    [['--workers', '1.5'], '--workers "1.5" is not a whole number'],
    [['--workers', 'four'], '--workers "four" is not a whole number'],
    [['--workers', ''], '--workers "" is not a whole number'],
    [['--seed', '9007199254740993'], '--seed "9007199254740993" is not'],
    [['--seed', '0x10'], '--seed "0x10" is not'],
    [['--serve', '--port', '65535'], '--port "65535" is not a whole number from 0 to 65533'],
    [['--port', '3000'], '--port means nothing without --serve'],
    [['--serve', '--faults', 'all'], '--faults means nothing with --serve'],
    [['--serve', '--json'], '--json means nothing with --serve'],
    [['--faults', 'some'], '--faults "some" is unknown; write one of none, pause, kill, all'],
    [['--store', 'oracle://h/db'], '--store "oracle:…" is not a store. Write sqlite:PATH'],
    [['--store', 'memory:'], 'cannot be shared by several worker processes'],
    [['--store', 'mongo://u:secret@h/db'], '--store "mongo:…" is not a store'],
  ])('reject %j in one line', (args, message) => {
    const parse = (): unknown => readOptions(args);
    expect(parse).toThrow(InputError);
    expect(parse).toThrow(message);
    expect(parse).toThrow(/^[^\n]+$/);
  });

  it('explain themselves', () => {
    expect(readOptions(['--help'])).toBe('help');
    expect(readOptions(['-h', '--seed', 'x'])).toBe('help');
  });
});
