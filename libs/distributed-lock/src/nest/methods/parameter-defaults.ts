// Reads the default values and the destructuring of a method's parameters from its source. A key is computed before the
// method runs, so JavaScript has not applied the defaults yet. method-key.ts applies those that are literals, and the boot
// warns of the others.

import type { AnyNode, AssignmentProperty, Pattern, Property } from 'acorn';

import { property } from '../../core/index.js';

/** Stands for a default value that is no literal, so it cannot be read from the source. */
const COMPUTED = Symbol('computed');

/** The value at `path` in an argument, after the literal defaults of its parameter. */
export function valueWithDefaults(
  pattern: Pattern | undefined,
  argument: unknown,
  path: readonly string[],
): unknown {
  if (pattern?.type === 'AssignmentPattern') {
    const value = argument === undefined ? literalOf(pattern.right) : argument;
    return value === COMPUTED ? undefined : valueWithDefaults(pattern.left, value, path);
  }
  const [name, ...rest] = path;
  if (name === undefined) return argument;
  return valueWithDefaults(partOf(pattern, name), property(argument, name), rest);
}

/** Whether the value at `path` may come from a default that is no literal. */
export function hasComputedDefault(pattern: Pattern | undefined, path: readonly string[]): boolean {
  if (pattern?.type === 'AssignmentPattern')
    return literalOf(pattern.right) === COMPUTED || hasComputedDefault(pattern.left, path);
  const [name, ...rest] = path;
  return pattern !== undefined && name !== undefined && hasComputedDefault(partOf(pattern, name), rest);
}

/** A property that a destructured parameter takes: `{ shop: { id: shopId } }` has the path `shop.id` and the variable `shopId`. */
export interface DestructuredProperty {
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
