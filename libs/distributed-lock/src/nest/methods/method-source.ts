// Describes a decorated method, and parses its source for its parameter names and its kind of result. The decorators
// call it when a class is loaded, and the diagnostics at boot.

import {
  parse,
  type AnyNode,
  type Class,
  type Expression,
  type Function as AcornFunction,
  type MethodDefinition,
  type Pattern,
} from 'acorn';

import { LockConfigInvalidError } from '../../core/index.js';
import { prototypeOf } from '../framework/unless-it-throws.js';

/** A method, and the prototype or class that declares it. */
export interface MethodPlace {
  /** The prototype, or the class itself for a static method. */
  readonly homeObject: object;
  readonly name: string | symbol;
  readonly method: (...args: never[]) => unknown;
}

/**
 * A method with one of our decorators. With two of them on a method, there are two of these.
 *
 * It contains nothing that belongs to a call or to an application.
 */
export interface DecoratedMethod extends MethodPlace {
  readonly decorator: '@Locked' | '@AcceptFencingToken' | '@Idempotent';
  /** What the decorator has wrapped: the method itself, or the function of the decorator below. */
  readonly method: Method;
  /** The function that the decorator has put in its place. */
  readonly wrapper: Method;
  /** `BillingService.settle`, for messages. */
  readonly label: string;
  /** Read it with `isRoute()`, which sets it at the first call. */
  isRoute?: boolean;
  /** The handlers in whose requests `checkRequestTransaction()` has checked this method. */
  checkedHandlers?: WeakSet<object>;
}

/** What the source text of a method says about it. */
export interface MethodSource {
  readonly parameters: readonly Parameter[];
  readonly async: boolean;
  readonly generator: boolean;
  /** The syntax tree of its body, from acorn. */
  readonly body: AnyNode;
}

export interface Parameter {
  /** Null when it is destructured. */
  readonly name: string | null;
  readonly rest: boolean;
  /** Its syntax tree, with its default values. */
  readonly pattern?: Pattern;
}

/**
 * Any method. A decorator with a narrower type would reject some methods, since the type parameter of a descriptor is
 * invariant.
 */
// eslint-disable-next-line @typescript-eslint/no-explicit-any -- the one place: the decorator has to accept every method
export type Method = (...args: any[]) => unknown;

/**
 * What a method returns, and so how long its call lasts:
 *
 * - `promise`: until it settles
 * - `observable`: from subscribe to complete, error or unsubscribe
 * - `async-iterable`: from the first `next()` to the end, `return()` or `throw()`
 */
export type ResultKind = 'promise' | 'observable' | 'async-iterable';

type FunctionParts = Pick<AcornFunction, 'params' | 'async' | 'generator' | 'body'>;
type ClassConstructor = abstract new (...args: never[]) => unknown;

/**
 * Parses the source text of a method.
 *
 * It looks into the class first, because another decorator may have wrapped the function already. Undefined if neither can be read.
 */
export function readMethodSource(place: MethodPlace): MethodSource | undefined {
  const found = methodInClass(place) ?? ownSource(place.method);
  if (!found) return undefined;
  const { params, async, generator, body } = found;
  return {
    parameters: params.map((pattern) => ({ ...parameterOf(pattern), pattern })),
    async,
    generator,
    body,
  };
}

/**
 * The parameters and body of a method, as its class declares them. Undefined if the class does not: the function in its place may then be
 * the wrapper of another decorator.
 */
export function declaredSourceOf(place: MethodPlace): string | undefined {
  const declared = methodInClass(place);
  if (!declared) return undefined;
  // The positions include the parenthesis that parseExpression() puts in front.
  return Function.prototype.toString
    .call(classOf(place.homeObject))
    .slice(declared.start - 1, declared.end - 1);
}

/**
 * Determines the kind of result. It must be known before the method runs, because an Observable must not be created
 * before the lock is held.
 *
 * `async` and `async *` determine it. For any other method, the return type in TypeScript's metadata does. Without one,
 * the method is assumed to return a promise, and a wrong result is rejected after it has run.
 *
 * @throws {LockConfigInvalidError} it is a generator that is not async
 */
export function resultKindOf(decorated: DecoratedMethod, source: MethodSource | undefined): ResultKind {
  const { homeObject, name, decorator, label, method } = decorated;
  const { async = false, generator = false } = source ?? tagOf(method);
  if (generator && !async) {
    throw new LockConfigInvalidError(
      `${decorator} on ${label}: a generator cannot wait for a lock. Make it an async generator: async *${String(name)}().`,
    );
  }
  if (generator) return 'async-iterable';
  if (async) return 'promise';
  const declared: unknown = Reflect.getMetadata('design:returntype', homeObject, name);
  return isObservableClass(declared) ? 'observable' : 'promise';
}

function tagOf(method: MethodPlace['method']): Pick<MethodSource, 'async' | 'generator'> {
  const tag = Object.prototype.toString.call(method);
  return { async: tag.includes('Async'), generator: tag.includes('Generator') };
}

/** Checks for the methods of an Observable, because an application may have two copies of RxJS. */
function isObservableClass(type: unknown): boolean {
  const prototype = typeof type === 'function' ? (type.prototype as unknown) : undefined;
  return (
    typeof prototype === 'object' && prototype !== null && 'subscribe' in prototype && 'pipe' in prototype
  );
}

export function isStaticHomeObject(homeObject: object): homeObject is ClassConstructor {
  return typeof homeObject === 'function';
}

export function classOf(homeObject: object): ClassConstructor {
  return isStaticHomeObject(homeObject) ? homeObject : (homeObject.constructor as ClassConstructor);
}

/** An object or class and its prototype chain, without `Object.prototype` and `Function.prototype`. */
export function chainOf(start: unknown): object[] {
  const chain: object[] = [];
  for (let link = start; isOwn(link); link = prototypeOf(link)) chain.push(link);
  return chain;
}

/** The own and inherited methods of a prototype, each with the prototype that declares it. */
export function methodsOf(prototype: object): MethodPlace[] {
  const members = new Map<string, MethodPlace>();
  for (const homeObject of chainOf(prototype).reverse())
    for (const [name, { value }] of Object.entries(Object.getOwnPropertyDescriptors(homeObject)))
      members.set(name, { homeObject, name, method: value as Method });
  return [...members.values()].filter(({ method }) => typeof method === 'function');
}

/** Whether `link` is an object or a function other than `Object.prototype` and `Function.prototype`. */
export function isOwn(link: unknown): link is object {
  return (
    ((typeof link === 'object' && link !== null) || typeof link === 'function') &&
    link !== Object.prototype &&
    link !== Function.prototype
  );
}

function methodInClass({ homeObject, name }: MethodPlace): MethodDefinition['value'] | undefined {
  const isStatic = isStaticHomeObject(homeObject);
  const members = parsedClass(classOf(homeObject))?.body.body ?? [];
  const methods = members.filter((member): member is MethodDefinition => member.type === 'MethodDefinition');
  // Of two methods with the same name, JavaScript takes the last one.
  return methods.findLast((method) => method.static === isStatic && isNamed(method, name))?.value;
}

const classes = new WeakMap<ClassConstructor, Class | null>();

function parsedClass(constructor: ClassConstructor): Class | null {
  return classes.getOrInsertComputed(constructor, () => {
    const expression = parseExpression(Function.prototype.toString.call(constructor));
    return expression?.type === 'ClassExpression' ? expression : null;
  });
}

function isNamed({ key, computed }: MethodDefinition, name: string | symbol): boolean {
  if (key.type === 'Literal') return String(key.value) === name;
  return !computed && key.type === 'Identifier' && key.name === name;
}

/**
 * Parses the function's own text. A method prints as `settle(id) {}`, which needs a class around it. `function (id) {}`
 * and `(id) => {}` are expressions.
 */
function ownSource(method: MethodPlace['method']): FunctionParts | undefined {
  const text = Function.prototype.toString.call(method);
  const member = parseExpression(`class { ${text} }`);
  if (member?.type === 'ClassExpression') {
    const [first] = member.body.body;
    if (first?.type === 'MethodDefinition') return first.value;
  }
  const expression = parseExpression(text);
  const isFunction =
    expression?.type === 'FunctionExpression' || expression?.type === 'ArrowFunctionExpression';
  return isFunction ? expression : undefined;
}

function parseExpression(text: string): Expression | undefined {
  for (const sourceType of ['module', 'script'] as const) {
    try {
      const { body } = parse(`(${text}\n)`, { ecmaVersion: 'latest', sourceType, checkPrivateFields: false });
      return body[0]?.type === 'ExpressionStatement' ? body[0].expression : undefined;
    } catch {
      // The text is of the other source type, or is native code, which has no source.
    }
  }
  return undefined;
}

function parameterOf(pattern: Pattern): Parameter {
  if (pattern.type === 'RestElement') return { ...parameterOf(pattern.argument), rest: true };
  if (pattern.type === 'AssignmentPattern') return parameterOf(pattern.left);
  return { name: pattern.type === 'Identifier' ? pattern.name : null, rest: false };
}

/** A minifier gives parameters names of this length at most. */
const MINIFIED_LENGTH = 2;

/**
 * Names the parameters in a way that does not depend on the build. A destructured one is named by its keys, as in
 * `{ card }`. The name is empty where there is no such way, as after a minifier.
 */
export function stableNamesOf(parameters: readonly Parameter[]): string[] {
  const isMinified = parameters.every(({ name }) => (name ?? '').length <= MINIFIED_LENGTH);
  return parameters.map(({ name, pattern }) => (name === null ? keysOf(pattern) : isMinified ? '' : name));
}

function keysOf(pattern: Pattern | undefined): string {
  if (pattern?.type === 'AssignmentPattern') return keysOf(pattern.left);
  const keys = (pattern?.type === 'ObjectPattern' ? pattern.properties : []).flatMap((one) =>
    one.type === 'Property' && !one.computed && one.key.type === 'Identifier' ? one.key.name : [],
  );
  return keys.length > 0 ? `{ ${keys.sort().join(', ')} }` : '';
}
