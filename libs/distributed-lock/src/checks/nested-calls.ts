// Detects a self-deadlock in the source of a class: a locked method that awaits another with the same key.
// `DecoratedProviders` calls it at boot.

import type { AnyNode, CallExpression } from 'acorn';

import { DEFAULT_STORE, LockConfigInvalidError, renderKey } from '../core/index.js';
import {
  isLocked,
  type LockedMethod,
  readMethodSource,
  type DecoratedMethod,
  type MethodSource,
  assignedNames,
  isArrow,
  isWrapped,
  leaseName,
  memberCall,
  methodInUse,
  methodsInUse,
  nodesIn,
  partsOf,
  pathOf,
  textOf,
  variablesOf,
  type Variables,
  unlessItThrows,
} from '../nest/index.js';

/**
 * Rejects a method that would wait for itself:
 *
 * ```ts
 * @Locked('invoice:<id>')
 * async settle(id: string) {
 *   await this.book(id); // locks 'invoice:<id>' as well, and gets no lease
 * }
 * ```
 *
 * It rejects only proven cases. Another library's decorator above one of the two methods may defer or skip the call, so
 * that is no proof. Any other case shows at run time, when the inner call waits for the lock.
 *
 * @param target the prototype of an instantiated class, or the class itself for its static methods. Do not pass a base
 * class, because a subclass may have overridden a method that the base class calls
 * @throws {LockConfigInvalidError} says what to write instead
 */
export function rejectNestedCalls(target: object): void {
  if (accepted.has(target)) return;
  const methods = new Set(methodsInUse(target).map(innermostLock));
  for (const caller of methods) {
    for (const call of caller ? ownCalls(caller) : []) {
      const start: unknown = call.on === 'this' ? target : Object.getPrototypeOf(call.caller.homeObject);
      const callee = innermostLock(methodInUse(start, call.name));
      if (callee && waitsForItself(call, callee)) throw selfDeadlock(call, callee);
      // The parent's method called through `super` runs on the same object, so add it to the methods that this loop
      // checks.
      if (call.on === 'super') methods.add(callee);
    }
  }
  accepted.add(target);
}

const accepted = new WeakSet<object>();

/** Returns the method's innermost `@Locked`. That is the one whose lease `@CurrentLease()` injects. */
function innermostLock(decorated: readonly DecoratedMethod[]): LockedMethod | undefined {
  return decorated.find(isLocked);
}

/** A call that a locked method makes on its own object, such as `this.book(id)` or `super.book(id)`. */
interface OwnCall {
  readonly caller: LockedMethod;
  readonly source: MethodSource;
  readonly node: CallExpression;
  readonly on: 'this' | 'super';
  readonly name: string;
}

function waitsForItself(call: OwnCall, callee: LockedMethod): boolean {
  if (isWrapped(call.caller) || isWrapped(callee)) return false;
  return !passesLease(call, callee) && isSameKey(call, callee) && isAwaited(call);
}

function ownCalls(caller: LockedMethod): readonly OwnCall[] {
  const source = readMethodSource(caller);
  if (!source) return [];
  return nodesIn(source.body).flatMap((node) => {
    const [on, name, more] = node.type === 'CallExpression' ? (pathOf(node.callee) ?? []) : [];
    const isOwn = (on === 'this' || on === 'super') && name !== undefined && more === undefined;
    return isOwn ? [{ caller, source, node: node as CallExpression, on, name }] : [];
  });
}

/**
 * Whether the method awaits the call while holding its lock. A call that is not awaited gets the lock after the
 * release.
 */
function isAwaited({ caller, source, node }: OwnCall): boolean {
  if (nodesIn(source.body).some((one) => isRelease(one, caller, source))) return false;
  return callsDuring(source.body, variablesOf(source.body)).includes(node);
}

/** Whether the node is `lease.release()`, after which the lock is free. */
function isRelease(node: AnyNode, caller: LockedMethod, { parameters }: MethodSource): boolean {
  const call = memberCall(node);
  if (call?.name !== 'release') return false;
  const leases = caller.leaseParameters.map((index) => parameters[index]?.name);
  return nodesIn(call.object).some(
    (one) => one.type === 'Identifier' && (/lease/i.test(one.name) || leases.includes(one.name)),
  );
}

/**
 * Array and promise methods that call their callback before their own result is available. So code that awaits the
 * result also waits for the callback to be called.
 */
const RUNS_WITHIN = new Set(['map', 'flatMap', 'filter', 'reduce', 'then', 'catch', 'finally']);
const WAITS_FOR_ALL = new Set(['Promise.all', 'Promise.allSettled']);
/** Expressions that evaluate to one of their operands, so that awaiting the expression awaits the operand. */
const PASSES_ON = new Set([
  'ChainExpression',
  'ConditionalExpression',
  'LogicalExpression',
  'SequenceExpression',
  'SpreadElement',
]);

/** The calls that are awaited or returned while `node` executes. */
function callsDuring(node: AnyNode, variables: Variables): readonly CallExpression[] {
  switch (node.type) {
    case 'ArrowFunctionExpression':
    case 'FunctionExpression':
    case 'FunctionDeclaration':
      return []; // A nested function may run after the method has returned.
    case 'AwaitExpression':
    case 'ReturnStatement':
    case 'YieldExpression':
      return node.argument ? callsBehind(node.argument, variables) : [];
  }
  const calls = partsOf(node).flatMap((part) => callsDuring(part, variables));
  if (node.type === 'ForOfStatement' && node.await) calls.push(...callsBehind(node.right, variables));
  const call = memberCall(node);
  // Treat calls awaited in a forEach() callback as awaited by the method. forEach() does not wait for them, but its
  // result cannot be awaited, so the author must have meant the method to wait.
  if (call?.name === 'forEach') calls.push(...call.args.flatMap((one) => callsInside(one, variables)));
  return calls;
}

/** The calls that must finish before the awaited expression `node` resolves. */
function callsBehind(node: AnyNode, variables: Variables): readonly CallExpression[] {
  const behind = (part: AnyNode): readonly CallExpression[] => callsBehind(part, variables);
  if (PASSES_ON.has(node.type)) return partsOf(node).flatMap(behind);
  if (node.type === 'Identifier') {
    const value = variables.get(node.name);
    return value && value.end < node.start ? behind(value) : [];
  }
  if (node.type !== 'CallExpression') return callsDuring(node, variables);
  if (WAITS_FOR_ALL.has(pathOf(node.callee)?.join('.') ?? '')) {
    return node.arguments
      .flatMap((all) => (all.type === 'ArrayExpression' ? partsOf(all) : all))
      .flatMap(behind);
  }
  const call = memberCall(node);
  if (!call || !RUNS_WITHIN.has(call.name)) return [node, ...callsDuring(node, variables)];
  return [...behind(call.object), ...call.args.flatMap((one) => callsInside(one, variables))];
}

/** As {@link callsDuring}, for an argument. An arrow function is assumed to be called and awaited. */
function callsInside(argument: AnyNode, variables: Variables): readonly CallExpression[] {
  if (!isArrow(argument)) return callsDuring(argument, variables);
  const { body } = argument;
  return body.type === 'BlockStatement' ? callsDuring(body, variables) : callsBehind(body, variables);
}

/**
 * Whether the call may pass a lease. Any value in the lease parameter, except a literal `undefined` or `null`, may be
 * one.
 */
function passesLease({ node }: OwnCall, callee: LockedMethod): boolean {
  const args = node.arguments;
  if (callee.leaseOf || args.some(({ type }) => type === 'SpreadElement')) return true;
  return callee.leaseParameters.some((index) => !['undefined', 'null'].includes(textOf(args[index])));
}

function isSameKey(call: OwnCall, callee: LockedMethod): boolean {
  const [held, wanted] = [call.caller.options, callee.options];
  if ((held.store ?? DEFAULT_STORE) !== (wanted.store ?? DEFAULT_STORE) || held.tenant !== wanted.tenant)
    return false;
  const keys = visibleKeys(call.caller, placeholder);
  return visibleKeys(callee, (index, path) => valueOfArgument(call, index, path)).some((key) =>
    keys.includes(key),
  );
}

/**
 * Renders the keys of a method from its source. A value known only at run time is written as its parameter position and
 * path, such as `<0.id>`. Omits keys that cannot be read in full from the source.
 */
function visibleKeys(
  method: LockedMethod,
  valueOf: (index: number, path: readonly string[]) => unknown,
): readonly string[] {
  const names = readMethodSource(method)?.parameters.map(({ name }) => name) ?? [];
  const valueAt = ([head = '', ...path]: readonly string[]): unknown =>
    valueOf(/^\d+$/.test(head) ? Number(head) : names.indexOf(head), path);
  // renderKey() throws if the value of a placeholder cannot be read from the source. That key is then omitted.
  return method.templates.flatMap(
    (template) => unlessItThrows(() => renderKey(template, ({ path }) => valueAt(path))) ?? [],
  );
}

function placeholder(index: number, path: readonly string[]): string {
  return `<${[index, ...path].join('.')}>`;
}

/**
 * Reads a call's argument from the source. Returns the value of a literal, or a placeholder such as `<0.id>` for a
 * parameter of the calling method that is never reassigned. Undefined for anything else.
 */
function valueOfArgument({ node, source }: OwnCall, index: number, path: readonly string[]): unknown {
  const argument = node.arguments[index];
  if (argument?.type === 'Literal' && path.length === 0) return argument.value;
  const [root, ...rest] = (argument && pathOf(argument)) ?? [];
  const parameter = source.parameters.findIndex((one) => one.name === root && !one.rest);
  if (root === undefined || parameter < 0 || assignedNames(source.body).includes(root)) return undefined;
  return placeholder(parameter, [...rest, ...path]);
}

function selfDeadlock(call: OwnCall, callee: LockedMethod): LockConfigInvalidError {
  const { caller } = call;
  const method = `${call.on}.${call.name}`;
  const given = call.node.arguments.map(textOf);
  const index = callee.leaseParameters[0] ?? readMethodSource(callee)?.parameters.length ?? given.length;
  const withLease = Array.from(
    { length: Math.max(given.length, index + 1) },
    (_, i) => given[i] ?? 'undefined',
  );
  withLease[index] = leaseName(caller, call.source);
  const lacking = [...new Set([caller, callee])].filter(
    ({ leaseParameters }) => leaseParameters.length === 0,
  );
  const labels = lacking.map(({ label }) => label).join(' and ');
  const outcome = callee.onBusy === 'throw' ? 'It would wait for itself' : 'It would always find it busy';
  const keys = caller.templates.map(({ text }) => text).join('", "');
  const problem = `${caller.label} holds "${keys}" and calls ${method}(${given.join(', ')}), which takes the same lock. ${outcome}.`;
  const advice =
    `Pass the lease on: ${method}(${withLease.join(', ')}).` +
    (labels && ` Add the parameter "@CurrentLease() lease?: Lease" to ${labels}.`);
  return new LockConfigInvalidError(`${problem} ${advice}`);
}
