/**
 * The order of the inner folders of the larger layers. `.dependency-cruiser.cjs` enforces it.
 *
 * A file may import only from its own folder and from those listed before it. The files that stand directly in a layer come last.
 */
module.exports = {
  core: [
    'runtime',
    'keys',
    'context',
    'store',
    'options',
    'renewal',
    'activity',
    'leases',
    'acquisition',
    'locks',
    'scheduling',
    'compatibility',
  ],
  idempotency: [
    'result-classes',
    'serialization',
    'records',
    'journal',
    'claims',
    'compatibility',
    'steps',
    'attempts',
    'recovery',
  ],
  nest: [
    'framework',
    'errors',
    'transports',
    'providers',
    'methods',
    'locked',
    'requests',
    'compatibility',
    'idempotent',
    'filters',
    'injection',
    'diagnostics',
    'boot',
  ],
  'typeorm/guard': [
    'hooks',
    'expression',
    'calls',
    'connection',
    'policy',
    'transactions',
    'resume',
    'fence',
    'reads',
    'writes',
  ],
};
