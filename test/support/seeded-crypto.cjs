// Lets `SEED` decide the random values of `node:crypto`, in specs and in the processes that run-typescript.mjs starts.
// `getRandomValues()` stays unpredictable, for values that must differ between two runs on one machine.
const crypto = require('node:crypto');
const { syncBuiltinESMExports } = require('node:module');

/** @type {crypto.Cipheriv} */
let stream;

/** @param {number} size */
const nextBytes = (size) => stream.update(Buffer.alloc(size));

/** Returns the value, or passes it to the callback among `args`. */
function deliver(value, args) {
  const callback = args.find((arg) => typeof arg === 'function');
  return callback ? process.nextTick(callback, null, value) : value;
}

const seeded = {
  randomBytes: (size, ...args) => deliver(nextBytes(size), args),

  randomFillSync(target, offset = 0, size = undefined) {
    const unit = target.BYTES_PER_ELEMENT ?? 1;
    const bytes = Buffer.from(target.buffer ?? target, target.byteOffset ?? 0, target.byteLength);
    nextBytes(size === undefined ? bytes.length - offset * unit : size * unit).copy(bytes, offset * unit);
    return target;
  },

  randomInt(...args) {
    const [max, min = 0] = args.filter((arg) => typeof arg === 'number').reverse();
    return deliver(min + (nextBytes(6).readUIntBE(0, 6) % (max - min)), args);
  },

  randomUUID: () =>
    nextBytes(16)
      .toString('hex')
      .replace(/(.{8})(.{4}).(.{3}).(.{3})/, '$1-$2-4$3-8$4-'),
};

/**
 * Returns a function that selects a sequence of random values by its name. A sequence that is selected again continues, so
 * no value repeats as long as each caller has its own `seed`.
 *
 * @param {string} seed
 */
exports.seedCrypto = (seed) => {
  /** @type {Map<string, crypto.Cipheriv>} */
  const streams = new Map();
  /** @param {string} name */
  const select = (name) => {
    const key = crypto.createHash('sha256').update(`${seed}\n${name}`).digest();
    stream = streams.get(name) ?? crypto.createCipheriv('aes-256-ctr', key, Buffer.alloc(16));
    streams.set(name, stream);
  };
  select('');
  Object.assign(crypto, seeded, { isSeeded: true });
  Object.assign(crypto.webcrypto, { randomUUID: seeded.randomUUID });
  syncBuiltinESMExports();
  return select;
};
