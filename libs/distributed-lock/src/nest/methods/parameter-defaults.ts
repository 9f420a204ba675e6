// Reads the default values and the destructuring of a method's parameters from its source. A key is computed before the
// method runs, so JavaScript has not applied the defaults yet. method-key.ts applies those that are literals, and
// rejects a call that needs another.

import type { AnyNode, AssignmentProperty, Pattern, Property } from 'acorn';

import { property } from '../../core/index.js';

/** Stands for a default value that is no literal, so it cannot be read from the source. */
export const COMPUTED = Symbol('computed');

/** The value at `path` in an argument, after the literal defaults of its parameter. `COMPUTED` for any other default. */
export function valueWithDefaults(
  pattern: Pattern | undefined,
  argument: unknown,
  path: readonly string[],
): unknown {
  if (pattern?.type === 'AssignmentPattern') {
    const value = argument === undefined ? literalOf(pattern.right) : argument;
    return value === COMPUTED ? COMPUTED : valueWithDefaults(pattern.left, value, path);
  }
  const [name, ...rest] = path;
  if (name === undefined) return argument;
  return valueWithDefaults(partOf(pattern, name), property(argument, name), rest);
}

/** A property that a destructured parameter takes: `{ shop: { id: shopId } }` has the path `shop.id` and the variable `shopId`. */
interface DestructuredProperty {
  readonly path: readonly string[];
  readonly variable: string;
}

export function destructuredProperties(pattern: Pattern | undefined): DestructuredProperty[] {
  if (pattern?.type === 'AssignmentPattern') return destructuredProperties(pattern.left);
  if (pattern?.type !== 'ObjectPattern') return [];
  return pattern.properties.flatMap((one) => {
    const name = one.type === 'Property' ? nameOf(one) : undefined;
    if (one.type !== 'Property' || name === undefined) return [];
    const target = one.value.type === 'AssignmentPattern' ? one.value.left : one.value;
    if (target.type === 'Identifier') return { path: [name], variable: target.name };
    return destructuredProperties(target).map(({ path, variable }) => ({ path: [name, ...path], variable }));
  });
}

/**
 * Returns the part of a destructuring pattern that binds the property `name`: for `{ shop: { id } }` and `shop`, that
 * is `{ id }`.
 */
function partOf(pattern: Pattern | undefined, name: string): Pattern | undefined {
  if (pattern?.type !== 'ObjectPattern') return undefined;
  return pattern.properties.find(
    (one): one is AssignmentProperty => one.type === 'Property' && nameOf(one) === name,
  )?.value;
}

function nameOf({ key, computed }: Property | AssignmentProperty): string | undefined {
  if (key.type === 'Literal') return String(key.value);
  return key.type === 'Identifier' && !computed ? key.name : undefined;
}

function literalOf(node: AnyNode): unknown {
  switch (node.type) {
    case 'Literal':
      return node.value;
    case 'TemplateLiteral':
      return node.expressions.length === 0 ? node.quasis[0]?.value.cooked : COMPUTED;
    case 'SequenceExpression': // Coverage tools put a counter before the value.
      return literalOf(node.expressions.at(-1) as AnyNode);
    case 'UnaryExpression': {
      const operand = literalOf(node.argument);
      if (typeof operand !== 'number' && typeof operand !== 'bigint') return COMPUTED;
      if (node.operator === '!') return !operand; // Minifiers write true as !0.
      return node.operator === '-' ? -operand : COMPUTED;
    }
    case 'ObjectExpression': {
      const entries = node.properties.map((one) =>
        one.type === 'Property' ? [nameOf(one) ?? COMPUTED, literalOf(one.value)] : [COMPUTED],
      );
      return entries.flat().includes(COMPUTED) ? COMPUTED : Object.fromEntries(entries);
    }
    default:
      return COMPUTED;
  }
}
