// Gives the library seeded-platform.ts in place of its platform. Jest's resolver and run-typescript.mjs use it.
const { dirname, join } = require('node:path');

const PLATFORM = join(__dirname, '../../libs/distributed-lock/src/core/runtime/platform.ts');
const SEEDED = join(__dirname, '../../libs/distributed-lock/test/seeded-platform.ts');

/**
 * @param {string} source the file that an import names
 * @param {string} folder that of the importing file
 */
exports.seededSource = (source, folder) =>
  source === PLATFORM && folder !== dirname(SEEDED) ? SEEDED : source;
