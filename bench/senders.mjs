// What the search for a request's user and tenant costs. No entry point exports it, so its source is bundled here.
import { join } from 'node:path';

import { build } from 'esbuild';

const SOURCE = join(import.meta.dirname, '../libs/distributed-lock/src/nest/requests/logins.ts');
const BUNDLE = join(import.meta.dirname, '../.cache/bench/logins.mjs');
const BATCH = 1_000;

const BROWSER = {
  host: 'shop.example',
  connection: 'keep-alive',
  'content-length': '32',
  'content-type': 'application/json',
  accept: 'application/json',
  'accept-encoding': 'gzip, deflate, br, zstd',
  'accept-language': 'en-GB,en;q=0.9',
  'user-agent': 'Mozilla/5.0 (X11; Linux x86_64) AppleWebKit/537.36 (KHTML, like Gecko) Chrome/140.0.0.0',
  origin: 'https://shop.example',
  referer: 'https://shop.example/wallet',
  'sec-fetch-dest': 'empty',
  'sec-fetch-mode': 'cors',
  'sec-fetch-site': 'same-origin',
  'x-forwarded-for': '192.0.2.1',
  'x-forwarded-proto': 'https',
  'x-request-id': '9b1deb4d-3b7d-4bad-9bdd-2b0d7b3dcb6d',
};

/** V8 joins the parts of a text at its first use. An HTTP parser gives it in one piece. @param {string} text */
const parsed = (text) => Buffer.from(text).toString();

/** Each function makes a new request, so that nothing can be cached by its identity. */
const REQUESTS = {
  'A JWT, with its claims in `request.user`'(id) {
    const user = { iss: 'https://login.example', sub: id, aud: ['shop'], iat: 1, exp: 2, scope: 'pay' };
    const token = [{ alg: 'RS256' }, user].map((part) =>
      Buffer.from(JSON.stringify(part)).toString('base64url'),
    );
    return {
      headers: { ...BROWSER, authorization: parsed(`Bearer ${token.join('.')}.${'s'.repeat(342)}`) },
      user,
    };
  },
  'A session, and five cookies'(id) {
    const cookie = `_ga=GA1.1.${'1'.repeat(20)}; theme=dark; lang=en; csrf_token=${'c'.repeat(32)}; connect.sid=${id.padEnd(80, 's')}`;
    const settings = { originalMaxAge: 1, expires: new Date(), httpOnly: true, path: '/' };
    const session = { cookie: { toJSON: () => settings }, userId: id, cart: [{ sku: 'lamp', count: 2 }] };
    return { headers: { ...BROWSER, cookie: parsed(cookie) }, session };
  },
  'An API key': (id) => ({ headers: { ...BROWSER, 'x-api-key': id.padEnd(40, 'k') } }),
};

/** @param {import('./setup/rounds.mjs').Effort} effort @returns {Promise<import('./setup/results.mjs').Result[]>} */
export async function measure({ rounds, roundMs }) {
  await build({ entryPoints: [SOURCE], outfile: BUNDLE, bundle: true, format: 'esm', platform: 'node' });
  const { loginOf } = await import(BUNDLE);
  const rows = Object.entries(REQUESTS).map(([label, requestOf]) => {
    // The first round only warms up.
    const times = Array.from({ length: rounds + 1 }, () => microsecondsOf(loginOf, requestOf, roundMs)).slice(
      1,
    );
    return [label, times.sort((a, b) => a - b)[Math.floor(rounds / 2)].toFixed(2)];
  });
  return [{ title: 'The search for a sender', head: ['A request with 17 headers', 'CPU time, µs'], rows }];
}

/** @param {Function} loginOf @param {(id: string) => object} requestOf @param {number} forMs @returns {number} */
function microsecondsOf(loginOf, requestOf, forMs) {
  let [calls, ms] = [0, 0];
  while (ms < forMs) {
    const requests = Array.from({ length: BATCH }, () => requestOf(`user-${(calls += 1)}`));
    const before = process.threadCpuUsage();
    const logins = requests.map((request) => loginOf(request));
    const { user, system } = process.threadCpuUsage(before);
    ms += (user + system) / 1_000;
    if (!logins.every(({ id, secrets }) => id ?? secrets[0])) throw new Error('A sender was not found.');
  }
  return (ms * 1_000) / calls;
}
