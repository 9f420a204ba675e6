const { rewritingTransformer } = require('../support/rewriting-transformer.cjs');
const { withCounters } = require('./instrument.cjs');

module.exports = rewritingTransformer(withCounters);
