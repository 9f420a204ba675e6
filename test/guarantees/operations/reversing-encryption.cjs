// An application's compiled encryption, for `--encryption`.
exports.encryption = {
  encrypt: (/** @type {string} */ text) => Buffer.from(text).reverse().toString('base64'),
  decrypt: (/** @type {string} */ text) => Buffer.from(text, 'base64').reverse().toString(),
};
