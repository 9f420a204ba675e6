// The DTO classes that the arguments of a method with `recover` may contain without registration. stored-arguments.ts
// passes them to the serializer.

import { requireFromApplication } from '../../core/index.js';
import { mayHideState, type ClassFinder, type KnownClass } from '../../idempotency/index.js';
import { unlessItThrows } from '../framework/unless-it-throws.js';
import type { MethodPlace } from '../methods/method-source.js';

const PREFIX = 'argument:';
/** For an instance that has only properties, and whose class no type names. */
const AS_PLAIN_OBJECT: KnownClass = { name: `${PREFIX}plain`, create: () => ({}) };

type Declared = readonly [segment: string, type: unknown];

/**
 * A class is named after a place that declares it, as in `argument:1.lines`. So another process finds it, also after a
 * rename. Create one for each value that is serialized.
 */
export class ArgumentClasses implements ClassFinder {
  /** By prototype: the classes of the parameters, and of the properties of the instances so far. */
  readonly #names = new Map<unknown, string>();

  constructor(private readonly method: MethodPlace) {
    this.#add(PREFIX, this.#parameters);
  }

  classOf(value: object): KnownClass | undefined {
    if (mayHideState(value)) return undefined;
    const prototype = Object.getPrototypeOf(value) as object;
    const name = this.#names.get(prototype);
    if (name === undefined) return hasOnlyProperties(value) ? AS_PLAIN_OBJECT : undefined;
    for (const key of Object.keys(value))
      if (!/[./]/.test(key)) this.#add(`${name}.`, typesOf(prototype, key));
    return instancesOf(prototype, name);
  }

  named(name: string): KnownClass | undefined {
    if (name === AS_PLAIN_OBJECT.name) return AS_PLAIN_OBJECT;
    if (!name.startsWith(PREFIX)) return undefined;
    const [position = '', ...path] = name.slice(PREFIX.length).split('.');
    let prototype = prototypeAt(position, this.#parameters);
    for (const segment of path)
      prototype &&= prototypeAt(segment, typesOf(prototype, segment.split('/')[0] ?? ''));
    return prototype && instancesOf(prototype, name);
  }

  get #parameters(): Declared[] {
    return parameterTypesOf(this.method).map((type, index) => [String(index), type]);
  }

  #add(prefix: string, declared: readonly Declared[]): void {
    for (const [segment, type] of declared)
      if (typeof type === 'function') this.#names.getOrInsert(type.prototype, prefix + segment);
  }
}

/** Empty without `emitDecoratorMetadata`. */
export function parameterTypesOf({ homeObject, name }: MethodPlace): readonly unknown[] {
  return (Reflect.getMetadata('design:paramtypes', homeObject, name) as unknown[] | undefined) ?? [];
}

function instancesOf(prototype: object, name: string): KnownClass {
  return { name, create: () => Object.create(prototype) as object };
}

function prototypeAt(segment: string, declared: readonly Declared[]): object | undefined {
  const type = declared.find(([one]) => one === segment)?.[1];
  return typeof type === 'function' ? (type.prototype as object) : undefined;
}

function hasOnlyProperties(instance: object): boolean {
  if (Reflect.ownKeys(instance).length > Object.keys(instance).length) return false;
  for (
    let one = Reflect.getPrototypeOf(instance);
    one && Reflect.getPrototypeOf(one);
    one = Reflect.getPrototypeOf(one)
  )
    if (Reflect.ownKeys(one).some((key) => key !== 'constructor')) return false;
  return true;
}

/** What class-transformer keeps of its `@Type()` decorators. */
interface TransformerTypes {
  findTypeMetadata(
    type: unknown,
    key: string,
  ):
    | {
        readonly typeFunction?: () => unknown;
        readonly options?: {
          readonly discriminator?: {
            readonly subTypes: readonly { readonly name: string; readonly value: unknown }[];
          };
        };
      }
    | undefined;
}

let transformer: { readonly defaultMetadataStorage?: TransformerTypes } | undefined;

/** The classes of a property or of its items, from `@Type()` or else from TypeScript's metadata. */
function typesOf(prototype: object, key: string): Declared[] {
  transformer ??= requireFromApplication('class-transformer/cjs/storage.js', 'cjs') ?? {};
  const { typeFunction, options } =
    transformer.defaultMetadataStorage?.findTypeMetadata(prototype.constructor, key) ?? {};
  const subTypes = (options?.discriminator?.subTypes ?? []).filter(({ name }) => !String(name).includes('.'));
  return [
    [
      key,
      (typeFunction && unlessItThrows(typeFunction)) ?? Reflect.getMetadata('design:type', prototype, key),
    ],
    ...subTypes.map(({ name, value }): Declared => [`${key}/${name}`, value]),
  ];
}
