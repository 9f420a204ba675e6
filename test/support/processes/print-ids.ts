// Prints an owner id, a UUID and a random number, for seeded-crypto.spec.ts.
import { randomUUID } from 'node:crypto';

import { newOwnerId } from '../../../libs/distributed-lock/test/id-internals.js';

process.stdout.write(`${newOwnerId()} ${randomUUID()} ${Math.random()}`);
