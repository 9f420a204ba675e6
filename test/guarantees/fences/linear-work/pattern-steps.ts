// Counts the steps of a regular expression, which V8 does not report. It matches by backtracking, as V8 does.

type Next = (at: number) => boolean;
type Matcher = (at: number, next: Next) => boolean;

const PIECE =
  /\[(?:\\.|[^\]])*\]|\\[pP]\{\w+\}|\\u\w{4}|\\x\w\w|\\.|\((?:\?(?::|<?[=!]))?|(?:[*+?]|\{\d+,?\d*\})\??|./gsu;
const QUANTIFIER = /^(?:([*+?])|\{(\d+)(,?)(\d*)\})(\?)?$/;
const BOUNDS: Record<string, [number, number]> = { '*': [0, Infinity], '+': [1, Infinity], '?': [0, 1] };

const matchers = new WeakMap<RegExp, Matcher>();
let subject = '';
let steps = 0;

/** The steps to find the first match from `start` on, or all matches. */
export function patternSteps(pattern: RegExp, text: string, start: number, findsAll: boolean): number {
  const matches = matchers.get(pattern) ?? compile(pattern);
  matchers.set(pattern, matches);
  [subject, steps] = [text, 0];
  for (let at = start; at <= text.length;) {
    let end = at;
    const isFound = matches(at, (position) => (end = position) >= 0);
    if (pattern.sticky || (isFound && !findsAll)) break;
    at = Math.max(end, at + 1);
  }
  return steps;
}

function compile({ source, flags }: RegExp): Matcher {
  const pieces: string[] = source.match(PIECE) ?? [];

  function alternatives(): Matcher {
    const options = [sequence()];
    while (pieces.shift() === '|') options.push(sequence());
    return (at, next) => options.some((option) => option(at, next));
  }

  function sequence(): Matcher {
    if ([undefined, '|', ')'].includes(pieces[0])) return (at, next) => next(at);
    const single = atom(pieces.shift()!);
    const first = QUANTIFIER.test(pieces[0] ?? '') ? repeated(single, pieces.shift()!) : single;
    const rest = sequence();
    return (at, next) => first(at, (end) => rest(end, next));
  }

  function atom(piece: string): Matcher {
    if (!piece.startsWith('(')) return oneStep(new RegExp(piece, `${flags.replace(/[gy]/g, '')}y`));
    const group = alternatives();
    if (!/[=!]/.test(piece)) return group;
    // Our patterns look behind by one character only.
    const back = piece.includes('<') ? 1 : 0;
    return (at, next) => (at >= back && group(at - back, () => true)) === piece.endsWith('=') && next(at);
  }

  return alternatives();
}

/** One character, or an assertion such as `^`. */
function oneStep(native: RegExp): Matcher {
  return (at, next) => {
    steps += 1;
    native.lastIndex = at;
    return native.test(subject) && next(native.lastIndex);
  };
}

function repeated(single: Matcher, quantifier: string): Matcher {
  const [, sign = '', from, comma, to, isLazy] = QUANTIFIER.exec(quantifier)!;
  const [min, max] = BOUNDS[sign] ?? [Number(from), Number(comma ? to || Infinity : from)];
  const after = (count: number, at: number, next: Next): boolean => {
    if (isLazy && count >= min && next(at)) return true;
    if (count < max && single(at, (end) => end > at && after(count + 1, end, next))) return true;
    return !isLazy && count >= min && next(at);
  };
  return (at, next) => after(0, at, next);
}
