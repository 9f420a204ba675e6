import { toTypedJson } from '../serialization/typed-json.js';
import { SavedRefusals } from './saved-refusals.js';

class Declined extends Error {
  readonly #code = 'declined';

  get code(): string {
    return this.#code;
  }
}

class Conflict extends Error {
  readonly status = 409;

  get code(): string {
    return `HTTP_${this.status}`;
  }
}

const codec = new SavedRefusals({}, [Declined, Conflict, DOMException]);
const codeOf = (error: Error): unknown => Reflect.get(error, 'code');

describe('the code of a stored error', () => {
  it.each([
    ['a DOMException', new DOMException('too slow', 'TimeoutError'), 23],
    ['a getter of a private field', new Declined(), 'declined'],
    ['a property that is not enumerable', Object.defineProperty(new Error(), 'code', { value: 7 }), 7],
  ])('is restored for %s, also where the class is unknown', (_, error, code) => {
    const saved = codec.save(error);
    expect([codec.revive(saved), new SavedRefusals({}, []).revive(saved)].map(codeOf)).toEqual([code, code]);
  });

  it('is not added to an error that has none', () => {
    expect(codec.revive(codec.save(new Error()))).not.toHaveProperty('code');
  });

  it('is left out if its getter throws', () => {
    const error = Object.setPrototypeOf(new Error('broken'), Declined.prototype) as Error;
    const copy = codec.revive(codec.save(error));
    expect([copy.message, codeOf(copy)]).toEqual(['broken', undefined]);
  });

  it.each([
    ['DOMException', { name: 'TimeoutError' }, 23],
    ['Conflict', { status: 409 }, 'HTTP_409'],
    ['Declined', {}, undefined],
  ])('can be read from a %s that an earlier release stored without it', (className, stored, code) => {
    const copy = codec.revive({ className, properties: toTypedJson(stored, { classes: {} }) });
    expect([copy.constructor.name, codeOf(copy)]).toEqual([className, code]);
  });
});

it('a stored error gets no class if two listed classes have its name, as after minification', () => {
  const minified = () => class e extends Error {};
  const [Soft, Hard] = [minified(), minified()];
  const ambiguous = new SavedRefusals({}, [Soft, Hard]);
  const saved = ambiguous.save(new Hard());
  expect([ambiguous.revive(saved).constructor, ambiguous.likenessOf(saved)]).toEqual([Error, 'plain-error']);
});
