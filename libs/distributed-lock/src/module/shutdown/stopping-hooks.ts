// Proves from its source that a shutdown hook closes nothing, for shutdown-hooks.ts. Without the proof, the hook only
// runs later.

import type { AnyNode } from 'acorn';

import { LockService } from '../../locks/index.js';
import { ownValueOf, methodsInUse, nodesIn, pathOf, unwrappedBodyOf } from '../../nest/index.js';

/** Ends a timer, a signal or a subscription. */
const STOPS = /^(?:clear(?:Interval|Timeout)|Promise\.all(?:Settled)?|.+\.(?:abort|unsubscribe|complete))$/;
/** The name is enough here: even a service that stores its lines closes nothing. */
const LOGGING = /^(?:console|(?:this\.)?log(?:ger)?)\.(?:log|trace|debug|verbose|info|warn|error|fatal)$/;

/** True if the provider makes calls, and its hook only sets flags, stops timers and signals, logs and waits. */
export function onlyStopsOwnCalls(provider: object, name: string): boolean {
  const makesCalls =
    methodsInUse(provider).length > 0 ||
    Object.keys(provider).some((field) => isSourceOfCalls(ownValueOf(provider, field)));
  return makesCalls && methodClosesNothing(provider, name, []);
}

/** @param callers the provider's methods that have led here */
function methodClosesNothing(provider: object, name: string, callers: readonly string[]): boolean {
  const body = callers.includes(name) ? undefined : unwrappedBodyOf(provider, name);
  const isHarmlessMethod = (node: AnyNode): boolean => {
    const [self, method, ...rest] = (node.type === 'CallExpression' && pathOf(node.callee)) || [];
    if (self !== 'this' || method === undefined || rest.length > 0) return false;
    return methodClosesNothing(provider, method, [...callers, name]);
  };
  return body !== undefined && nodesIn(body).every((node) => closesNothing(node) || isHarmlessMethod(node));
}

function isSourceOfCalls(value: unknown): boolean {
  return value instanceof LockService || methodsInUse(Object(value) as object).length > 0;
}

function closesNothing(node: AnyNode): boolean {
  if (node.type === 'AssignmentExpression') return isFlag(node.right);
  if (node.type === 'UnaryExpression') return node.operator !== 'delete';
  if (node.type === 'VariableDeclaration') return !node.kind.endsWith('using');
  if (node.type === 'NewExpression') return pathOf(node.callee)?.join('.') === 'Error';
  if (node.type === 'TaggedTemplateExpression') return false;
  if (node.type !== 'CallExpression') return true;
  const callee = pathOf(node.callee)?.join('.') ?? '';
  return LOGGING.test(callee) || STOPS.test(callee);
}

/** Assigning anything else may take a client away. A minifier writes `!0` for `true`. */
function isFlag(node: AnyNode): boolean {
  if (node.type === 'UnaryExpression') return node.operator === '!';
  return node.type === 'Literal' && node.value !== null;
}
