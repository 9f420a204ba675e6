// Reads a function's source to decide whether it only delegates to one other call. In doubt it does not, and the
// outcome of its call is unknown. `runOnce()` and `@Idempotent` use it for work without the option `onlyDelegates`.
//
// Do not add more forms of delegation here: recommend the option.

const STRINGS_AND_COMMENTS = /(["'`])(?:\\.|(?!\1)[^\\])*\1|\/\/.*|\/\*[^]*?\*\//g;
const SUBSTITUTIONS = /(?<=\$\{)[^}]*/g;
const COVERAGE_COUNTERS = /\bcov_\w+\(\)[.\w[\]]*\+\+/g;
/** What tsc and swc wrap around the body of an async function, for targets before ES2017. */
const ASYNC_WRAPPER =
  /^[\s{]*(?:return )?(?:\(0, |\w+\.)*(?:__awaiter|_async_to_generator)\b[^{]*?function\s*\*\s*(\([^]*\})\s*\)(?:\.\w+\([^()]*\)|\(\))?[\s;}]*$/;
/** The function's head with its parameters. They are left in if a default value makes a call. */
const SIGNATURE = /^[^(=]*(?:\([^()]*\)(?:\s*=>)?|\(|=>)/;
/** Keywords, constructors, conversions and logging. */
const HARMLESS_CALLS =
  /\b(?:if|catch|return|await|yield|async|new (?!Promise\b)[\w$.]+|Number|String|BigInt|parseInt|parseFloat|(?:[lL]ogger|console)\.\w+)\s*\(/g;
/** The compiled form of object spread, and the temporary variables of `?.` and `??`. */
const COMPILED_SYNTAX = /\b(?:Object\.assign\()+(?=\{)|\b_object_spread\w*\(|(?<=\()_[\w$]+ =(?= )/g;
const DECLARATIONS = /\b(?:const|let|var)\b[^=;]*=/g;
const ASSIGNMENT = /\+\+|--|[^=!<>]=(?![=>])/;
const CALL = /(?:[\w$)\]]|\?\.)\s*\(/g;
/** After these, an `await` may be skipped, be followed by a catch block, or belong to another function. */
const BRANCH = /\b(?:try|if|switch|for|while|function|async)\b|=>|(?:\?|&&|\|\|)[^;]*$/;
/** A wrapper, a bound function or a proxy. The body that it runs is not in this source. */
const HIDDEN_BODY = /\.(?:apply|call|bind)\(|\[native code\]|(?<![\w$.#])[\w$]+\(\.\.\./;

/**
 * Whether a function assigns nothing and makes at most one call, up to and including its first `await` statement. This finds effects that
 * the order of events does not show, as in `Promise.all([charge(), book()])`.
 */
export function startsWithOneCall(source: string): boolean {
  const bare = source
    .replace(
      STRINGS_AND_COMMENTS,
      (text, quote) => ` ${(quote === '`' && text.match(SUBSTITUTIONS)?.join()) || ''}`,
    )
    .replace(COVERAGE_COUNTERS, '');
  const code = withoutCallbacks(withoutAsyncWrapper(bare.replace(SIGNATURE, '')));
  const [firstAwait, before = ''] = /^([^]*?)\b(?:await|yield)\b[^;]*/.exec(code) ?? [];
  const reached = firstAwait && !BRANCH.test(before) ? firstAwait : code;
  const effects = reached
    .replace(COMPILED_SYNTAX, ';')
    .replace(HARMLESS_CALLS, ';(')
    .replace(DECLARATIONS, '');
  return !HIDDEN_BODY.test(effects) && !ASSIGNMENT.test(effects) && (effects.match(CALL)?.length ?? 0) <= 1;
}

function withoutAsyncWrapper(body: string): string {
  return ASYNC_WRAPPER.exec(body)?.[1]?.replace(SIGNATURE, '') ?? body;
}

/** Removes arrow functions that are arguments, such as the work of `withLock()`. */
function withoutCallbacks(code: string): string {
  let remaining = '';
  let depth = 0;
  let callbackDepth = Infinity;
  for (const token of code.split(/(=>|[()])/)) {
    if (token === '(') depth += 1;
    else if (token === ')') depth = Math.max(0, depth - 1);
    else if (token === '=>' && depth > 0) callbackDepth = Math.min(callbackDepth, depth);
    if (depth >= callbackDepth) continue;
    callbackDepth = Infinity;
    remaining += token;
  }
  return remaining;
}
