// The HTTP clients of the measurements, in a process of their own. Each sends its next request as soon as it has a response.
// They use plain sockets: Node's HTTP client costs as much as a simple route, and would limit its rate.
import { once } from 'node:events';
import { connect } from 'node:net';
import { setTimeout as sleep } from 'node:timers/promises';

/** @typedef {{ port: number, path: string, lines: number }} Target `lines` is the number of order lines in the body. */
/** @typedef {{ firstId: number, ids?: number, inFlight: number, forMs: number }} Load After `ids` requests, the ids repeat. */
/** @typedef {{ sent: number, rate: number }} Responses */

/**
 * The starts of the clients are spread over this time, so that they do not all wait for the payment provider at once.
 */
const START_MS = 50;
/** The open connections, by port. @type {Map<number, Connection[]>} */
const connections = new Map();

export function contender() {
  return {
    run,
    send,
    /** @param {Target} target @param {number} id @returns {Promise<string>} the body */
    post: async (target, id) => (await connectionsTo(target.port, 1))[0].send(requestsFor(target)(id)),
  };
}

/**
 * Sends load and measures the response rate. Timing begins when each client has had a response, so that the queues are
 * full. Responses come in waves, so timing ends only after a multiple of `inFlight` responses. All clients keep sending
 * until then.
 * @param {Target} target
 * @param {Load} load
 * @returns {Promise<Responses>}
 */
async function run(target, { firstId, ids = Infinity, inFlight, forMs }) {
  let [sent, timed, starting, fromMs, rate] = [0, 0, inFlight, NaN, NaN];
  const requestOf = requestsFor(target);
  const isOver = () => !Number.isNaN(rate);
  const keepSending = async (connection, client) => {
    const post = () => connection.send(requestOf(firstId + (sent++ % ids)));
    await sleep((client * START_MS) / inFlight);
    await post();
    if ((starting -= 1) === 0) fromMs = performance.now();
    while (!isOver()) {
      await post();
      if (starting > 0 || isOver()) continue;
      timed += 1;
      const timedMs = performance.now() - fromMs;
      if (timedMs >= forMs && timed % inFlight === 0) rate = (timed * 1_000) / timedMs;
    }
  };
  await Promise.all((await connectionsTo(target.port, inFlight)).map(keepSending));
  return { sent, rate };
}

/**
 * Sends exactly `count` requests.
 * @param {Target} target
 * @param {Omit<Load, 'forMs'> & { count: number }} load
 * @returns {Promise<{ sent: number }>}
 */
async function send(target, { firstId, ids = Infinity, inFlight, count }) {
  let sent = 0;
  const requestOf = requestsFor(target);
  const keepSending = async (connection) => {
    while (sent < count) await connection.send(requestOf(firstId + (sent++ % ids)));
  };
  await Promise.all((await connectionsTo(target.port, inFlight)).map(keepSending));
  return { sent };
}

/**
 * Returns a function that builds the HTTP request for an id. A second request with the same id is a retry.
 * @param {Target} target
 * @returns {(id: number) => string}
 */
function requestsFor({ path, lines }) {
  const lineOf = (_, i) => ({
    sku: `sku-${i}`,
    name: 'A product of the shop',
    quantity: i + 1,
    price: { amount: 1_999, currency: 'EUR' },
  });
  const body = JSON.stringify({ card: 'tok_visa', lines: Array.from({ length: lines }, lineOf) });
  const rest = `Host: shop\r\nContent-Type: application/json\r\nContent-Length: ${body.length}\r\n\r\n${body}`;
  return (id) => `POST /${path}/${id} HTTP/1.1\r\nIdempotency-Key: request-${id}\r\n${rest}`;
}

/** @param {number} port @param {number} count @returns {Promise<Connection[]>} */
async function connectionsTo(port, count) {
  const open = connections.get(port) ?? [];
  connections.set(port, open);
  while (open.length < count) {
    const socket = connect({ host: '127.0.0.1', port, noDelay: true }).setEncoding('latin1');
    await once(socket, 'connect');
    socket.once('close', () => connections.delete(port));
    open.push(new Connection(socket));
  }
  return open.slice(0, count);
}

/** One client's HTTP connection, with one request in flight at a time. Each response must have a Content-Length. */
class Connection {
  #socket;
  #received = '';
  #head = '';
  #bodyLength = NaN;
  #pending;

  /** @param {import('node:net').Socket} socket */
  constructor(socket) {
    this.#socket = socket
      .on('data', (chunk) => this.#receive(chunk))
      .on('error', (error) => this.#pending?.reject(error))
      .on('close', () => this.#pending?.reject(new Error('The application closed the connection.')));
  }

  /** @param {string} request @returns {Promise<string>} the body of the response */
  send(request) {
    return new Promise((resolve, reject) => {
      this.#pending = { resolve, reject };
      this.#socket.write(request);
    });
  }

  /** @param {string} chunk */
  #receive(chunk) {
    this.#received += chunk;
    if (!this.#head) {
      const headLength = this.#received.indexOf('\r\n\r\n');
      if (headLength < 0) return;
      [this.#head, this.#received] = [
        this.#received.slice(0, headLength),
        this.#received.slice(headLength + 4),
      ];
      this.#bodyLength = Number(/^content-length: (\d+)/im.exec(this.#head)?.[1]);
    }
    if (this.#received.length < this.#bodyLength) return;
    const [head, body] = [this.#head, this.#received];
    this.#head = this.#received = '';
    if (head.startsWith('HTTP/1.1 201') && body.length === this.#bodyLength) this.#pending.resolve(body);
    else this.#pending.reject(new Error(`Unexpected response: ${head}\n${body}`));
  }
}
