// Proves from its source that a method only delegates, for rejected-jobs.ts.

import type { AnyNode, CallExpression } from 'acorn';

import {
  type Processor,
  assignedNames,
  fieldOf,
  nodesIn,
  partsOf,
  pathOf,
  unwrappedBodyOf,
} from '../../nest/index.js';
import { onlyLogs } from './known-loggers.js';

/** Syntax that has no effect of its own, repeats nothing and catches nothing. */
const HARMLESS_SYNTAX = new Set([
  ...['Block', 'Expression', 'Return', 'Throw', 'If', 'Switch', 'Break'].map((kind) => `${kind}Statement`),
  ...['This', 'Member', 'Chain', 'Await', 'Call', 'Object', 'Array', 'Binary', 'Logical', 'Conditional'].map(
    (kind) => `${kind}Expression`,
  ),
  ...['SwitchCase', 'VariableDeclaration', 'VariableDeclarator', 'Identifier', 'Property'],
  ...['Literal', 'TemplateLiteral', 'TemplateElement', 'SpreadElement', 'RestElement'],
  ...['ObjectPattern', 'ArrayPattern', 'AssignmentPattern'],
]);
const CONVERSIONS = /^(?:JSON\.\w+|Number|String|BigInt)$/;
const HARMLESS_CLASSES = /(?:^Date|Error|Exception)$/;

/** The methods of which one run calls at most one, and does nothing else but log. Undefined without that proof. */
export function onlyCalleesOf({ host, method }: Processor): readonly Processor[] | undefined {
  const body = unwrappedBodyOf(host, method);
  if (!body) return undefined;
  const nodes = nodesIn(body);
  if (!nodes.every(isHarmless) || assignedNames(body).includes('console')) return undefined;
  const calls = nodes.filter((node) => mayHaveEffect(node, host));
  if (mostOf(calls, body) !== 1) return undefined;
  const awaited = nodes.map((node) =>
    node.type === 'AwaitExpression' || node.type === 'ReturnStatement' ? node.argument : undefined,
  );
  const paths = calls.map((call) => (awaited.includes(call) && pathOf(call.callee)) || []);
  if (paths.some(([first]) => first !== 'this')) return undefined;
  return paths.map((path) => ({
    host: Object(path.slice(1, -1).reduce<unknown>(fieldOf, host)) as object,
    method: path.at(-1) as string,
  }));
}

function isHarmless(node: AnyNode): boolean {
  if (node.type === 'NewExpression') return HARMLESS_CLASSES.test(pathOf(node.callee)?.at(-1) ?? '');
  if (node.type === 'UnaryExpression') return node.operator !== 'delete';
  return HARMLESS_SYNTAX.has(node.type);
}

/** True for a call, unless it converts a value or logs. A logger in a variable cannot be inspected, so it counts. */
function mayHaveEffect(node: AnyNode, host: object): node is CallExpression {
  if (node.type !== 'CallExpression') return false;
  const path = pathOf(node.callee) ?? [];
  const root = path[0] === 'this' ? host : path[0] === 'console' ? console : undefined;
  const object = path.slice(1, -1).reduce<unknown>(fieldOf, root);
  return !onlyLogs(object, path.at(-1) ?? '') && !CONVERSIONS.test(path.join('.'));
}

/** An upper bound for how many of these calls one run of `node` makes. */
function mostOf(calls: readonly AnyNode[], node: AnyNode | null | undefined): number {
  if (!node) return 0;
  if (node.type === 'BlockStatement') return mostOfSequence(calls, node.body);
  if (node.type === 'IfStatement' || node.type === 'ConditionalExpression')
    return mostOf(calls, node.test) + Math.max(mostOf(calls, node.consequent), mostOf(calls, node.alternate));
  if (node.type === 'SwitchStatement') {
    const { discriminant, cases } = node;
    const fromCase = (index: number): number =>
      mostOfSequence(
        calls,
        cases.slice(index).flatMap(({ consequent }) => consequent),
      );
    const inTests = sum([discriminant, ...cases.map(({ test }) => test)].map((part) => mostOf(calls, part)));
    return inTests + Math.max(0, ...cases.map((_, index) => fromCase(index)));
  }
  return Number(calls.includes(node)) + sum(partsOf(node).map((part) => mostOf(calls, part)));
}

function mostOfSequence(calls: readonly AnyNode[], [first, ...rest]: readonly AnyNode[]): number {
  if (!first || leaves(first)) return mostOf(calls, first);
  if (first.type !== 'IfStatement' || first.alternate || !leaves(first.consequent))
    return mostOf(calls, first) + mostOfSequence(calls, rest);
  return mostOf(calls, first.test) + Math.max(mostOf(calls, first.consequent), mostOfSequence(calls, rest));
}

/** True if the statements after this one never run. */
function leaves(node: AnyNode): boolean {
  if (node.type === 'BlockStatement') return node.body.some(leaves);
  return ['ReturnStatement', 'ThrowStatement', 'BreakStatement'].includes(node.type);
}

function sum(numbers: readonly number[]): number {
  return numbers.reduce((total, one) => total + one, 0);
}
