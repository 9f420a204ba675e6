// Gives a wrapper the metadata of the function that it replaces. Our decorators and the gateway patch call it.

import 'reflect-metadata';

export function copyMetadata(original: object, wrapper: object): void {
  for (const key of Reflect.getOwnMetadataKeys(original) as unknown[])
    Reflect.defineMetadata(key, Reflect.getOwnMetadata(key, original), wrapper);
}
