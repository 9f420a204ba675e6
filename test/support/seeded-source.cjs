// Gives the library seeded-platform.ts in place of its platform. Jest's resolver and run-typescript.mjs use it.
const { join } = require('node:path');

const PLATFORM = join(__dirname, '../../libs/distributed-lock/src/core/runtime/platform.ts');

/**
 * @param {string} source the file that an import names
 * @param {string} folder that of the importing file
 */
exports.seededSource = (source, folder) =>
  source === PLATFORM && folder !== __dirname ? join(__dirname, 'seeded-platform.ts') : source;
