const swc = require('@swc/jest');

/**
 * @swc/jest, after a change to the source in memory. The file on disk stays as it is.
 *
 * @param {(source: string, path: string) => string} rewrite
 */
exports.rewritingTransformer = (rewrite) => ({
  createTransformer(options) {
    const transformer = swc.createTransformer(options);
    return {
      process: (source, path, ...rest) => transformer.process(rewrite(source, path), path, ...rest),
      getCacheKey: (source, path, ...rest) => transformer.getCacheKey(rewrite(source, path), path, ...rest),
    };
  },
});
