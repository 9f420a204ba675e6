// Compiles source code so that it counts its steps: calls, turns of loops, and the work of built-in methods.

import { createRequire } from 'node:module';
import { join } from 'node:path';
import { isRegExp } from 'node:util/types';
import { compileFunction } from 'node:vm';

import { type AnyNode, type Node, parse } from 'acorn';
import { buildSync } from 'esbuild';

import { patternSteps } from './pattern-steps.js';

export const SOURCES = join(import.meta.dirname, '../../../../libs/distributed-lock/src');

/** The built-in methods that loop without a callback. */
const LOOPING =
  /^(?:test|exec|match(?:All)?|search|replace(?:All)?|split|startsWith|includes|indexOf|lastIndexOf|slice|concat|join|flat|shift|unshift|normalize|to\w+erCase)$/;

let steps = 0;

/** Bundles a module that exports `read()`. The returned function calls it, and returns the number of steps. */
export function countingSteps(contents: string): (...args: unknown[]) => number {
  const { outputFiles } = buildSync({
    stdin: { contents, resolveDir: SOURCES },
    bundle: true,
    platform: 'node',
    packages: 'external',
    define: { 'import.meta.url': JSON.stringify(import.meta.url) },
    write: false,
  });
  const module = { exports: {} as { read(...args: unknown[]): unknown } };
  const scope = { module, require: createRequire(import.meta.url), $step, $spread, $method, globalThis };
  compileFunction(instrumented(outputFiles[0]!.text), Object.keys(scope))(...Object.values(scope));
  return (...args) => {
    steps = 0;
    module.exports.read(...args);
    return steps;
  };
}

function $step(): void {
  steps += 1;
}

function $spread(items?: { length?: number; size?: number }): unknown {
  steps += items?.length ?? items?.size ?? 0;
  return items;
}

function $method(target: Record<string, (...args: unknown[]) => unknown> | undefined, name: string): unknown {
  if (!target?.[name]) return target;
  return {
    [name](...args: unknown[]) {
      steps += builtInSteps(target, name, args);
      return target[name]!(...args);
    },
  };
}

function builtInSteps(target: unknown, name: string, [first, second]: unknown[]): number {
  if (isRegExp(target)) return patternSteps(target, String(first), target.lastIndex, false);
  if (typeof target !== 'string' && !Array.isArray(target)) return 0;
  if (name === 'startsWith') return String(first).length;
  if (isRegExp(first)) return patternSteps(first, String(target), 0, first.global || name === 'split');
  // V8 does not copy the slice of a string.
  if (name === 'slice')
    return Array.isArray(target) ? target.slice(first as number, second as number).length : 1;
  if (name !== 'indexOf' && name !== 'includes') return target.length;
  const from = Number(second ?? 0);
  const found = target.indexOf(first as string, from);
  return (found < 0 ? target.length : found) - from;
}

function instrumented(code: string): string {
  const wrappers = new Map<Node, [before: string, after: string]>();
  const print = (node: AnyNode): string => {
    if (/^(?:For|While|DoWhile|(?:Arrow)?Function)/.test(node.type)) {
      const { body } = node as { body: Node };
      wrappers.set(body, body.type.endsWith('Statement') ? ['{ $step(); ', '}'] : ['($step(), ', ')']);
    }
    if (node.type === 'SpreadElement') wrappers.set(node.argument, ['$spread(', ')']);
    if (node.type === 'CallExpression' && node.callee.type === 'MemberExpression') {
      const { object, property, computed } = node.callee;
      const name = code.slice(property.start, property.end);
      if (!computed && object.type !== 'Super' && LOOPING.test(name))
        wrappers.set(object, ['$method(', `, '${name}')${code[object.end] === '.' ? '?' : ''}`]);
    }
    let [text, at] = ['', node.start];
    for (const child of childrenOf(node)) {
      if (child.start < at) continue; // a shorthand property is both key and value
      text += code.slice(at, child.start) + print(child);
      at = child.end;
    }
    const [before, after] = wrappers.get(node) ?? ['', ''];
    return before + text + code.slice(at, node.end) + after;
  };
  return print(parse(code, { ecmaVersion: 'latest' }));
}

function childrenOf(node: Node): AnyNode[] {
  const values = Object.values(node).flat() as (AnyNode | null)[];
  return values.filter((value): value is AnyNode => !!value?.type).sort((a, b) => a.start - b.start);
}
