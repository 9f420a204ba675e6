// Jest's resolver. Our files import `./name.js` and mean `name.ts`, also if a compiler has left `name.js` beside it.
const { existsSync } = require('node:fs');
const { join } = require('node:path');

module.exports = (request, options) => {
  const isOurs = request.startsWith('.') && !options.basedir.includes('node_modules');
  const source = request.replace(/(?:\.js)?$/, '.ts');
  return options.defaultResolver(
    isOurs && existsSync(join(options.basedir, source)) ? source : request,
    options,
  );
};
