// Proves from its source that a shutdown hook closes nothing, for shutdown-hooks.ts. Without the proof, the hook only
// runs later.

import type { AnyNode } from 'acorn';

import { LockService } from '../../core/index.js';
import { ownValueOf } from '../framework/unless-it-throws.js';
import { isLogging, methodsInUse, nodesIn, pathOf, unwrappedBodyOf } from './method-syntax.js';

/** Ends a timer, a signal or a subscription. */
const STOPS = /^(?:clear(?:Interval|Timeout)|Promise\.all(?:Settled)?|.+\.(?:abort|unsubscribe|complete))$/;

/** True if the provider makes calls, and its hook only sets flags, stops timers and signals, logs and waits. */
export function onlyStopsOwnCalls(provider: object, name: string): boolean {
  const makesCalls =
    methodsInUse(provider).length > 0 ||
    Object.keys(provider).some((field) => isSourceOfCalls(ownValueOf(provider, field)));
  const body = makesCalls ? unwrappedBodyOf(provider, name) : undefined;
  return body !== undefined && nodesIn(body).every(closesNothing);
}

function isSourceOfCalls(value: unknown): boolean {
  return value instanceof LockService || methodsInUse(Object(value) as object).length > 0;
}

function closesNothing(node: AnyNode): boolean {
  if (node.type === 'AssignmentExpression') return isFlag(node.right);
  if (node.type === 'UnaryExpression') return node.operator !== 'delete';
  if (node.type === 'VariableDeclaration') return !node.kind.endsWith('using');
  if (node.type === 'NewExpression' || node.type === 'TaggedTemplateExpression') return false;
  if (node.type !== 'CallExpression') return true;
  return isLogging(node) || STOPS.test(pathOf(node.callee)?.join('.') ?? '');
}

/** Assigning anything else may take a client away. A minifier writes `!0` for `true`. */
function isFlag(node: AnyNode): boolean {
  if (node.type === 'UnaryExpression') return node.operator === '!';
  return node.type === 'Literal' && node.value !== null;
}
