// Plants the mistake in PLANTED_MISTAKE.
const { rewritingTransformer } = require('../support/rewriting-transformer.cjs');

const mistake = JSON.parse(process.env.PLANTED_MISTAKE ?? 'null');

function plant(source, path) {
  return mistake && path.endsWith(`/src/${mistake.file}`)
    ? source.replace(mistake.instead, () => mistake.write)
    : source;
}

module.exports = rewritingTransformer(plant);
