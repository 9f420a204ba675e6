// Imports the optional driver, which only a URL needs.

import { missingPackageError } from '../../addresses/index.js';
import type { DriverClient, Fields } from './driver.js';

type ClientClass = new (url: string, options: Fields) => DriverClient;

/** @throws {LockConfigInvalidError} the package is not installed */
export async function loadMongoClient(): Promise<ClientClass> {
  try {
    const loaded = await import('mongodb');
    return (loaded.default ?? loaded).MongoClient as unknown as ClientClass;
  } catch (error) {
    throw missingPackageError('A MongoDB URL', error) ?? error;
  }
}
