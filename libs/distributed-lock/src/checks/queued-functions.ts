// Detects a method that passes a function to an in-process queue, where it may lose the lock context of its call.
// `DecoratedProviders` logs the warnings at boot.

import type { AnyNode } from 'acorn';

import { warningOf, type Warning } from '../core/index.js';
import {
  isLocked,
  classOf,
  readMethodSource,
  type DecoratedMethod,
  type MethodSource,
  fieldOf,
  isArrow,
  leaseName,
  memberCall,
  methodsInUse,
  nodesIn,
  partsOf,
  pathOf,
  REPOSITORY_WRITES,
  textOf,
  variablesOf,
  type MemberCall,
  unlessItThrows,
} from '../nest/index.js';

/**
 * Warns of functions that need the lock of their call, and that a method gives to a queue:
 * `this.queue.add(() => this.invoices.save(invoice))`. The queue may start them in the context of another call.
 *
 * @param instance the object that Nest created, or a class for its static methods. A request-scoped object has no
 * properties at boot, so the declared types of its properties are used
 */
export function queuedFunctions(instance: object, contexts: KeptContexts): readonly Warning[] {
  const warnings = methodsInUse(instance).flatMap((decorated) => {
    const method = decorated.find(isLocked) ?? decorated.find(({ decorator }) => decorator === '@Idempotent');
    const source = method && readMethodSource(method);
    if (!source) return [];
    return nodesIn(source.body).flatMap((node) => {
      const call = memberCall(node);
      if (!call || !TAKES_FUNCTIONS.has(call.name)) return [];
      const [use] = call.args.filter(isArrow).flatMap(({ body }) => usesOfContext(body, instance));
      if (!use || isHarmless(call.object, source, instance, contexts)) return [];
      return [queueWarning(method, source, call, use)];
    });
  });
  return [...new Map(warnings.map((warning) => [warning.message, warning])).values()];
}

/** Reports how the application has used `keepContext()`. */
export interface KeptContexts {
  isContextKept(queue: unknown): boolean;
  /** Whether the application has used it at all. */
  contextWasKept(): boolean;
}

/** The usual names of the methods that add a function to a queue. */
const TAKES_FUNCTIONS = new Set(['add', 'push', 'schedule', 'unshift', 'enqueue']);
/** These run their callback in its own context: that of a lease, a lock or an idempotent call. */
const BRINGS_CONTEXT = new Set(['run', 'withLock', 'runOnce']);
const READS_CONTEXT = new Set(['fencingHeaders', 'currentLease']);
const LOCK_CONTEXT_READS = new Set(['token', 'tokenFor', 'signal', 'lease']);
/** Describes each use of the lock context in this code, such as `reads this.lock.token`. */
function usesOfContext(node: AnyNode, instance: object): readonly string[] {
  const call = memberCall(node);
  const uses = partsOf(node)
    .filter((part) => !(call && BRINGS_CONTEXT.has(call.name) && isArrow(part)))
    .flatMap((part) => usesOfContext(part, instance));
  const path = pathOf(node.type === 'CallExpression' ? node.callee : node) ?? [];
  const [name = ''] = path.slice(-1);
  if (node.type === 'CallExpression') {
    if (READS_CONTEXT.has(name) && path[0] !== 'this') uses.push(`calls ${name}()`);
    const isWrite =
      REPOSITORY_WRITES.has(name) && has(objectAt(instance, path.slice(0, -1)), 'save', 'createQueryBuilder');
    if (isWrite) uses.push(`writes with ${path.join('.')}()`);
  } else if (
    LOCK_CONTEXT_READS.has(name) &&
    has(objectAt(instance, path.slice(0, -1)), 'tokenFor', 'assertHeld')
  ) {
    uses.push(`reads ${path.join('.')}`);
  }
  return uses;
}

function isHarmless(
  queue: AnyNode,
  { body }: MethodSource,
  instance: object,
  contexts: KeptContexts,
): boolean {
  const path = pathOf(queue) ?? [];
  const [root = '', ...more] = path;
  // `this.add()` is a method of the object, not of a queue.
  if (more.length === 0 && (root === 'this' || root === 'super')) return true;
  // The method has created this array or queue itself, so it contains only functions of this call.
  const made = more.length === 0 && variablesOf(body).get(root)?.type;
  if (made === 'ArrayExpression' || made === 'NewExpression') return true;
  const value = valueAt(instance, path);
  return value === undefined ? contexts.contextWasKept() : contexts.isContextKept(value);
}

function queueWarning(
  method: DecoratedMethod,
  source: MethodSource,
  queue: MemberCall,
  use: string,
): Warning {
  const add = `${textOf(queue.object)}.${queue.name}`;
  const run = `, or write ${add}(() => ${leaseName(method, source)}.run(() => …))`;
  return warningOf('QUEUE_LOSES_CONTEXT', {
    method: method.label,
    add,
    use,
    alternative: isLocked(method) ? run : '',
  });
}

/** The value of `this.invoices` or `this.dataSource.manager`. If there is none yet, the prototype of its declared type. */
function objectAt(instance: object, path: readonly string[]): unknown {
  const value = valueAt(instance, path);
  const [root, name, more] = path;
  const isDeclared = value === undefined && root === 'this' && name !== undefined && more === undefined;
  return isDeclared ? declaredType(instance, name)?.prototype : value;
}

/** The type of an injected property, or of the constructor's parameter with this name. */
function declaredType(instance: object, name: string): { readonly prototype?: unknown } | undefined {
  const type = classOf(instance);
  const source = readMethodSource({
    homeObject: instance,
    name: 'constructor',
    method: type as never,
  });
  const index = source?.parameters.findIndex((one) => one.name === name) ?? -1;
  const injected = Reflect.getMetadata('design:paramtypes', type) as readonly object[] | undefined;
  return (Reflect.getMetadata('design:type', instance, name) as object | undefined) ?? injected?.[index];
}

function valueAt(instance: object, [root, ...names]: readonly string[]): unknown {
  return root === 'this' ? unlessItThrows(() => names.reduce<unknown>(fieldOf, instance)) : undefined;
}

function has(value: unknown, ...names: string[]): boolean {
  const isObject = typeof value === 'object' && value !== null;
  return isObject && unlessItThrows(() => names.every((name) => name in value)) === true;
}
