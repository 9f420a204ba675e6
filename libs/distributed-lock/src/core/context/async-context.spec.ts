import { settled } from '../../../test/lock-bench.js';
import { AsyncContext } from './async-context.js';

interface Part {
  readonly name: string;
  over: boolean;
}

const part = (name: string): Part => ({ name, over: false });

describe('a call chain', () => {
  const chain = new AsyncContext<Part>();
  const names = (): string => chain.parts.map(({ name }) => name).join(' ');

  it('lists the enclosing parts, innermost first, also after an await', async () => {
    await chain.run(part('outer'), () =>
      chain.run(part('inner'), async () => {
        await settled();
        expect(names()).toBe('inner outer');
      }),
    );
    expect(names()).toBe('');
  });

  it('drops the parts that had ended when the next part began', () => {
    const [first, second] = [part('first'), part('second')];
    chain.run(first, () =>
      chain.run(second, () => {
        second.over = true;
        expect(names()).toBe('second first');
        chain.run(part('third'), () => expect(names()).toBe('third first'));
      }),
    );
  });

  it('continues from a saved frame', () => {
    const saved = chain.run(part('caller'), () => chain.current);
    chain.run(part('another owner'), () =>
      chain.runFrom(saved, part('work'), () => expect(names()).toBe('work caller')),
    );
  });

  it('is empty outside every part', () => {
    chain.run(part('outer'), () => chain.runOutside(() => expect(names()).toBe('')));
  });
});
