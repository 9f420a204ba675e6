import * as fc from 'fast-check';

import { memoryStore } from '../../stores/memory/index.js';
import { LockService } from '../../locks/index.js';
import { qualifyKey } from './key-space.js';
import { matchKey, parseKeyTemplate, renderKey, type KeyPart } from './key-template.js';
import { canonicalText, spellingsOf } from './key-text.js';
import { exactKey, labelledKey, lockKey } from './keys.js';
import { warningsIn } from '../../../test/spied-warnings.js';

const seed = Number(process.env.SEED ?? 1);

/** Text with what keys are made of, and with what could be mistaken for it. */
const text = fc.oneof(
  fc.string({ minLength: 1, maxLength: 12, unit: 'grapheme' }),
  fc.string({ minLength: 1, maxLength: 8, unit: fc.constantFrom(...':/<>%~{}#.-_ 0aAé漢😀\u0000\n\\\'"') }),
);
const templates = fc.constantFrom(
  '<a>:<b>',
  'invoice:<a>/<b>',
  'x<a>y:<b>z',
  '<a>é<b>',
  'a b<a> <b>',
  '<0>::<1>',
);

function render(template: string, values: readonly unknown[]): string {
  const queue = [...values];
  return renderKey(parseKeyTemplate(template), () => queue.shift());
}

describe('a rendered key', () => {
  it('tells any two lists of values apart, whatever they contain', async () => {
    const property = fc.property(templates, text, text, text, text, (template, a, b, c, d) => {
      const same = canonicalText(a) === canonicalText(c) && canonicalText(b) === canonicalText(d);
      expect(render(template, [a, b]) === render(template, [c, d])).toBe(same);
    });
    await fc.assert(property, { seed, numRuns: 400 });
    expect(render('<a>:<b>', ['x:y', 'z'])).not.toBe(render('<a>:<b>', ['x', 'y:z']));
  });

  it('can be parsed back into its values', async () => {
    const property = fc.property(templates, text, text, (template, a, b) => {
      expect(matchKey(parseKeyTemplate(template), render(template, [a, b]))).toEqual(
        [a, b].map(canonicalText),
      );
    });
    await fc.assert(property, { seed, numRuns: 400 });
  });

  it('is the only text that matches its template with these values', async () => {
    const near = fc.string({ maxLength: 16, unit: fc.constantFrom(...':%0123456789abcdefABCDEF3xé.~-') });
    const samples = await fc.sample(fc.tuple(templates, near), { seed, numRuns: 1_000 });
    const matches = samples.flatMap(([template, key]) => {
      const values = matchKey(parseKeyTemplate(template), key);
      return values ? [{ key, rendered: render(template, values) }] : [];
    });
    expect(matches.length).toBeGreaterThan(10);
    expect(matches.filter(({ key, rendered }) => key !== rendered)).toEqual([]);
  });

  it('does not match another template, another spelling, or more than the whole key', () => {
    const template = parseKeyTemplate('invoice:<id>');
    expect(matchKey(template, 'invoice:42')).toEqual(['42']);
    for (const other of [
      'order:42',
      'invoice:',
      'invoice:4:2',
      'invoice:%34%32',
      'invoice:%3a',
      'invoice:%',
      'x\ninvoice:42',
      'invoice:42\n',
      'Invoice:42',
    ]) {
      // prettier-ignore
      expect(matchKey(template, other)).toBeNull();
    }
    expect(matchKey(parseKeyTemplate('a.b:<id>'), 'axb:1')).toBeNull();
  });

  it.each<[unknown, string]>([
    ['42', 'invoice:42'],
    [42, 'invoice:42'],
    [42n, 'invoice:42'],
    [0, 'invoice:0'],
    [-0, 'invoice:0'],
    [-1.5, 'invoice:-1.5'],
    [1e21, 'invoice:1e%2B21'],
    [2n ** 64n, 'invoice:18446744073709551616'],
    [false, 'invoice:false'],
    [true, 'invoice:true'],
    ['a b', 'invoice:a%20b'],
    ['100%', 'invoice:100%25'],
    ['ключ', 'invoice:%D0%BA%D0%BB%D1%8E%D1%87'],
    ['😀', 'invoice:%F0%9F%98%80'],
    ["!~*'()", 'invoice:%21%7E%2A%27%28%29'],
    [' ', 'invoice:%20'],
  ])('of %p is %s', (value, key) => {
    expect(lockKey('invoice:<id>')({ id: value as KeyPart })).toBe(key);
  });

  it.each<[string, unknown]>([
    ['undefined', undefined],
    ['null', null],
    ['an empty string', ''],
    ['NaN', NaN],
    ['Infinity', Infinity],
    ['-Infinity', -Infinity],
    ['an object', {}],
    ['an object that can be text', { toString: () => '42' }],
    ['a String', new String('42')],
    ['a list', ['42']],
    ['a date', new Date(0)],
    ['a function', () => '42'],
    ['a symbol', Symbol('42')],
    ['half of a surrogate pair', 'a\uD83D'],
  ])('of %s is rejected, naming template and part', (_, value) => {
    expect(() => lockKey('invoice:<id>')({ id: value as KeyPart })).toThrow(
      expect.objectContaining({ code: 'LOCK_KEY_INVALID', outcome: 'not-started' }),
    );
    expect(() => lockKey('invoice:<id>')({ id: value as KeyPart })).toThrow(/"invoice:<id>".*<id>/);
  });

  it('follows a path into its values, and rejects one that leads nowhere', () => {
    const key = lockKey('t:<invoice.tenant.id>');
    expect(key({ invoice: { tenant: { id: 7 } } })).toBe('t:7');
    expect(() => key({ invoice: {} } as never)).toThrow(
      expect.objectContaining({ code: 'LOCK_KEY_INVALID' }),
    );
    expect(() => key({ invoice: null } as never)).toThrow('<invoice.tenant.id>');
    expect(() => lockKey('t:<invoice.constructor>')({ invoice: {} } as never)).toThrow('function');
  });

  it('may have 1 024 characters', () => {
    const key = lockKey('k:<id>');
    expect(key({ id: 'a'.repeat(1_022) })).toHaveLength(1_024);
    expect(() => key({ id: 'a'.repeat(1_023) })).toThrow('Lock a hash of it');
    expect(() => key({ id: '😀'.repeat(90) })).toThrow('1082');
  });
});

describe('one row', () => {
  const uuid = '0190b1c5-7d2e-7c3a-9f00-5a1b2c3d4e5f';
  const UUID = uuid.toUpperCase();

  /** Each pair is one text in two forms of Unicode, as a Mac and a Windows machine write it. */
  const twins = ['Zoë', 'Nguyễn', 'ガス', '한국', 'é́'].map((name) => [
    name.normalize('NFC'),
    name.normalize('NFD'),
  ]);

  it.each([[UUID, uuid], [`user ${UUID}`, `user ${uuid}`], ...twins])('has one key: %s', (one, other) => {
    expect(one).not.toBe(other);
    const key = lockKey('row:<id>');
    expect(key({ id: one })).toBe(key({ id: other }));
    expect(labelledKey(`row:${one}`)).toEqual(labelledKey(`row:${other}`));
  });

  it('keeps the key that it has today, unless it had two', async () => {
    const values = fc.oneof(
      fc.uuid(),
      fc.string({ minLength: 1, unit: fc.constantFrom(...'aZ09-:é漢😀ড়神') }),
    );
    const property = fc.property(values, (id) => {
      const today = encodeURIComponent(id).replace(
        /[!~*'()]/g,
        (one) => `%${one.charCodeAt(0).toString(16)}`,
      );
      expect(lockKey('row:<id>')({ id })).toBe(`row:${today}`);
      expect(labelledKey(`row:${id}`).key).toBe(`row:${id}`);
    });
    await fc.assert(property, { seed, numRuns: 400 });
  });

  it('is found in the database however it spells its value there', async () => {
    expect(spellingsOf(uuid)).toEqual([uuid, UUID]);
    expect(spellingsOf('Zoë')).toEqual(['Zoë', 'Zoe\u0308']);
    expect(spellingsOf('42')).toEqual(['42']);
    const property = fc.property(text, (id) => {
      for (const spelling of spellingsOf(canonicalText(id)))
        expect(canonicalText(spelling)).toBe(canonicalText(id));
    });
    await fc.assert(property, { seed, numRuns: 400 });
  });

  it('causes a warning when a hand-written key spells it differently from a template', () => {
    const warn = jest.spyOn(process, 'emitWarning').mockImplementation(() => undefined);
    labelledKey('slot:10:30'); // nothing here makes such keys
    const SlotKey = lockKey('slot:<time>');
    for (const right of [SlotKey({ time: '10:30' }), 'slot:9', `slot:${uuid}`, 'slots:10:30'])
      labelledKey(right);
    expect(warn).not.toHaveBeenCalled();
    labelledKey('slot:10:30');
    labelledKey('slot:11:30');
    labelledKey(`slot:${'漢'.repeat(1_000)}`); // the template would reject it, as too long
    expect(warn.mock.calls).toEqual([
      [expect.stringMatching(/"slot:10%3A30".*lockKey\('slot:<time>'\)\(\{ time: … \}\)/), expect.anything()],
    ]);
    expect(warningsIn(warn, 'KEY_WRITTEN_BY_HAND')).toHaveLength(1);
    warn.mockRestore();
  });

  it('may have other locks beside it, whose template says so', () => {
    const warn = jest.spyOn(process, 'emitWarning').mockImplementation(() => undefined);
    lockKey('order:<id>');
    lockKey('order:<id>:lines');
    lockKey('order:all:lines:too');
    for (const key of ['order:7:lines', 'order:all:lines:too']) expect(labelledKey(key).key).toBe(key);
    expect(warn).not.toHaveBeenCalled();
    warn.mockRestore();
  });
});

it('The key of an idempotent call is taken byte for byte when it comes as text, since it may be the client’s own', () => {
  for (const key of ['0190B1C5-7D2E-7C3A-9F00-5A1B2C3D4E5F', 'Zoe\u0308'])
    expect(exactKey(key).key).toBe(key);
});

describe('a template', () => {
  it.each([
    ['', 'it is empty'],
    ['invoice:<id', 'never closed'],
    ['invoice:id>', '">"'],
    ['invoice:<>', 'is no parameter'],
    ['invoice:< id>', 'is no parameter'],
    ['invoice:<id.>', 'is no parameter'],
    ['invoice:<a<b>>', 'is no parameter'],
    ['invoice:<a-b>', 'is no parameter'],
    ['invoice:<0x>', 'is no parameter'],
    ['invoice:{id}', '"{"'],
    ['invoice:${id}', '"{"'],
    ['invoice#<id>', '"#"'],
    ['invoice%3A<id>', '"%"'],
    ['invoice\n<id>', String.raw`"\n"`],
    ['invoice\uD83D:<id>', 'may not contain'],
    ['<a><b>', 'separator'],
    ['<a>-<b>', 'separator'],
    ['<a>x1_.<b>', 'separator'],
  ])('%j is rejected, and says why', (template, why) => {
    expect(() => lockKey(template)).toThrow(expect.objectContaining({ code: 'LOCK_CONFIG_INVALID' }));
    expect(() => lockKey(template)).toThrow(why);
  });

  it('is parsed into literals and placeholders', () => {
    expect(parseKeyTemplate('t:<0.id>/<name>')).toEqual({
      text: 't:<0.id>/<name>',
      literals: ['t:', '/', ''],
      placeholders: [
        { source: '0.id', path: ['0', 'id'] },
        { source: 'name', path: ['name'] },
      ],
    });
  });
});

describe('a key argument', () => {
  it('is text, a template without placeholders, or a rendered key with its template', () => {
    expect(labelledKey('invoice:42:x')).toEqual({ key: 'invoice:42:x', template: 'invoice:…' });
    expect(labelledKey('nightly')).toEqual({ key: 'nightly', template: 'nightly' });
    expect(labelledKey(lockKey('nightly'))).toEqual({ key: 'nightly', template: 'nightly' });
    const labelled = { key: 'invoice:42', template: 'invoice:<id>' };
    expect(labelledKey(labelled)).toEqual(labelled);
  });

  it('is rejected as a template that has to be rendered first', () => {
    expect(() => labelledKey(lockKey('invoice:<id>'))).toThrow('Pass the key that it makes: Key({ id: … })');
  });

  it.each([
    ['an empty string', ''],
    ['undefined', undefined],
    ['null', null],
    ['not 42', 42],
    ['a value of type bigint', 42n],
    ['undefined', {}],
    ['an empty string', { key: '', template: 't' }],
    ['a value of type function', () => 'k'],
  ])('is rejected as %s, before anything is locked', async (said, input) => {
    const locks = new LockService({ stores: { default: memoryStore() } });
    const work = jest.fn();
    const call = locks.withLock(input as string, work);
    await expect(call).rejects.toMatchObject({ code: 'LOCK_KEY_INVALID', outcome: 'not-started' });
    await expect(locks.acquire(input as string)).rejects.toThrow(said);
    expect(work).not.toHaveBeenCalled();
    expect(locks.busy).toBe(false);
  });

  it.each([
    ['k\uDC00', 'surrogate'],
    ['k'.repeat(1_025), '1025'],
  ])('is rejected as text that no store could store (%#)', (key, said) => {
    expect(() => labelledKey(key)).toThrow(said);
  });
});

describe('a qualified key', () => {
  const words = fc.string({ minLength: 1, maxLength: 3, unit: fc.constantFrom(...'a:~') });
  const scopes = fc.option(words, { nil: null });

  it('tells namespaces, tenants and keys apart, whatever they contain', async () => {
    const parts = fc.tuple(words, scopes, words);
    const property = fc.property(parts, parts, ([ns1, t1, k1], [ns2, t2, k2]) => {
      const same = ns1 === ns2 && t1 === t2 && k1 === k2;
      expect(qualifyKey(k1, ns1, t1) === qualifyKey(k2, ns2, t2)).toBe(same);
    });
    await fc.assert(property, { seed, numRuns: 3_000 });
  });

  it('reads as people write it', () => {
    expect(qualifyKey('invoice:42', undefined, undefined)).toBe('invoice:42');
    expect(qualifyKey('invoice:42', 'billing', undefined)).toBe('billing:invoice:42');
    expect(qualifyKey('invoice:42', 'billing', 'acme')).toBe('billing:~acme:invoice:42');
    expect(qualifyKey('invoice:42', 'billing', null)).toBe('billing:~:invoice:42');
  });
});
