// Looks up decorated methods and reads their syntax trees, for the checks and the shutdown.

import type { AnyNode, ArrowFunctionExpression, CallExpression, Expression, Super } from 'acorn';

import { isLocked } from './locked/locked-call.js';
import {
  chainOf,
  declaredSourceOf,
  readMethodSource,
  type DecoratedMethod,
  type Method,
  type MethodSource,
} from './methods/method-source.js';
import { decoratedMethodsOf } from './methods/wrap-method.js';

/**
 * The decorated methods of `start` and its prototype chain, without overridden ones. Each has one entry per decorator.
 */
export function methodsInUse(start: object): (readonly DecoratedMethod[])[] {
  const names = chainOf(start).flatMap((homeObject) =>
    decoratedMethodsOf(homeObject).map(({ name }) => name),
  );
  return [...new Set(names)].map((name) => methodInUse(start, name));
}

/**
 * Finds the method that `start[name]()` runs. Returns one entry for each of this library's decorators on it, innermost
 * first.
 */
export function methodInUse(start: unknown, name: string | symbol): readonly DecoratedMethod[] {
  const homeObject = chainOf(start).find((link) => Object.hasOwn(link, name));
  return homeObject ? decoratedMethodsOf(homeObject, name) : [];
}

/**
 * Whether another library's decorator is above all of ours. Such a decorator may defer or skip a call, so a mistake
 * found in the method's source may not occur at run time.
 */
export function isWrapped({ homeObject, name }: DecoratedMethod): boolean {
  return decoratedMethodsOf(homeObject, name).at(-1)?.wrapper !== fieldOf(homeObject, name);
}

/** The body that `container[name]()` runs. Undefined unless a class declares it, and no decorator has put other code in its place. */
export function unwrappedBodyOf(container: object, name: string): AnyNode | undefined {
  const homeObject = chainOf(container).find((link) => Object.hasOwn(link, name));
  const place = homeObject && { homeObject, name, method: fieldOf(homeObject, name) as Method };
  const declared = place && declaredSourceOf(place);
  if (!place || !declared || !String(place.method).endsWith(declared)) return undefined;
  const source = readMethodSource(place);
  const hasCodeInParameters = source?.parameters.some(
    ({ pattern }) => pattern && nodesIn(pattern).some(({ type }) => type === 'CallExpression'),
  );
  return hasCodeInParameters ? undefined : source?.body;
}

/** The name of the method's `@CurrentLease()` parameter, for messages. */
export function leaseName(method: DecoratedMethod, { parameters }: MethodSource): string {
  const [index = -1] = isLocked(method) ? method.leaseParameters : [];
  return parameters[index]?.name ?? 'lease';
}

/** Reads a property without calling a getter, because a getter may need a request. */
export function fieldOf(container: unknown, name: string | symbol): unknown {
  const homeObject = chainOf(container).find((link) => Object.hasOwn(link, name));
  return homeObject && Object.getOwnPropertyDescriptor(homeObject, name)?.value;
}

export interface MemberCall {
  readonly object: Expression | Super;
  readonly name: string;
  readonly args: CallExpression['arguments'];
}

/** Parses a call of the form `object.name(…args)`. Undefined for any other node. */
export function memberCall(node: AnyNode): MemberCall | undefined {
  if (node.type !== 'CallExpression' || node.callee.type !== 'MemberExpression') return undefined;
  const { object, property, computed } = node.callee;
  if (computed || property.type !== 'Identifier') return undefined;
  return { object, name: property.name, args: node.arguments };
}

/** `['this', 'invoice', 'id']` for `this.invoice.id`. Undefined for anything but names and dots. */
export function pathOf(node: AnyNode): readonly string[] | undefined {
  switch (node.type) {
    case 'Identifier':
      return [node.name];
    case 'ThisExpression':
      return ['this'];
    case 'Super':
      return ['super'];
    case 'ChainExpression':
      return pathOf(node.expression);
    case 'SequenceExpression':
      return pathOf(node.expressions.at(-1) as Expression); // Compilers write (0, imported.name)().
    case 'MemberExpression': {
      const container = node.computed ? undefined : pathOf(node.object);
      return container && node.property.type === 'Identifier'
        ? [...container, node.property.name]
        : undefined;
    }
    default:
      return undefined;
  }
}

/** The code of an argument, for messages. */
export function textOf(node: AnyNode | undefined): string {
  if (!node || (node.type === 'UnaryExpression' && node.operator === 'void')) return 'undefined';
  if (node.type === 'Literal') return node.raw ?? '…';
  const path = pathOf(node)?.join('.') ?? '…';
  return path.replace(/^\w+_\d+\./, ''); // Compilers put billing_1. before an import.
}

/** Whether the node is an arrow function, the only kind of function that shares the method's `this`. */
export function isArrow(node: AnyNode): node is ArrowFunctionExpression {
  return node.type === 'ArrowFunctionExpression';
}

/**
 * The nodes directly below this one.
 *
 * It is called for every node of every decorated method. A version with intermediate arrays was six times as slow.
 */
export function partsOf(node: AnyNode): AnyNode[] {
  const parts: AnyNode[] = [];
  for (const name in node) {
    const value = (node as unknown as Readonly<Record<string, unknown>>)[name];
    if (isNode(value)) parts.push(value);
    else if (Array.isArray(value)) for (const one of value as unknown[]) if (isNode(one)) parts.push(one);
  }
  return parts;
}

function isNode(value: unknown): value is AnyNode {
  return typeof value === 'object' && value !== null && 'type' in value;
}

/** The node and all its descendants. */
export function nodesIn(node: AnyNode): readonly AnyNode[] {
  const nodes = [node];
  for (const one of nodes) nodes.push(...partsOf(one));
  return nodes;
}

/** Maps each variable that is declared once and never reassigned to its initializer. */
export type Variables = ReadonlyMap<string, AnyNode>;

export function variablesOf(body: AnyNode): Variables {
  const names = assignedNames(body);
  const isFixed = (name: string): boolean => names.indexOf(name) === names.lastIndexOf(name);
  return new Map(
    nodesIn(body).flatMap((node) =>
      node.type === 'VariableDeclarator' &&
      node.id.type === 'Identifier' &&
      node.init &&
      isFixed(node.id.name)
        ? [[node.id.name, node.init]]
        : [],
    ),
  );
}

/** For each kind of node, the parts that declare or change a variable. */
const ASSIGNED_PARTS: Readonly<Record<string, readonly string[]>> = {
  ArrowFunctionExpression: ['params'],
  AssignmentExpression: ['left'],
  CatchClause: ['param'],
  ClassDeclaration: ['id'],
  ForInStatement: ['left'],
  ForOfStatement: ['left'],
  FunctionDeclaration: ['id', 'params'],
  FunctionExpression: ['id', 'params'],
  UpdateExpression: ['argument'],
  VariableDeclarator: ['id'],
};

/**
 * The names of the variables that `body` declares or changes, once per occurrence. `invoice.id = 1` changes `invoice`.
 */
export function assignedNames(body: AnyNode): readonly string[] {
  return nodesIn(body).flatMap((node) =>
    (ASSIGNED_PARTS[node.type] ?? [])
      .flatMap((part) => (node as unknown as Record<string, unknown>)[part])
      .filter(isNode)
      .flatMap(namesIn),
  );
}

function namesIn(pattern: AnyNode): readonly string[] {
  switch (pattern.type) {
    case 'Identifier':
      return [pattern.name];
    case 'MemberExpression':
      return namesIn(pattern.object);
    case 'Property':
      return namesIn(pattern.value);
    case 'AssignmentPattern':
      return namesIn(pattern.left);
    default:
      return partsOf(pattern).flatMap(namesIn);
  }
}
