// Jest's resolver. Our files import `./name.js` and mean `name.ts`, also if a compiler has left `name.js` beside it.
const { existsSync } = require('node:fs');
const { join } = require('node:path');
const { seededSource } = require('./seeded-source.cjs');

module.exports = (request, options) => {
  const isOurs = request.startsWith('.') && !options.basedir.includes('node_modules');
  const source = request.replace(/(?:\.js)?$/, '.ts');
  if (!isOurs || !existsSync(join(options.basedir, source))) return options.defaultResolver(request, options);
  return seededSource(options.defaultResolver(source, options), options.basedir);
};
