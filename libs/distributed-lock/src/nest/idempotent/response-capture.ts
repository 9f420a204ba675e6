import { brotliDecompressSync, gunzipSync, inflateSync } from 'node:zlib';
import type { HttpResponse } from '../requests/http-request.js';

/*
 * Copies an answer while it is sent, and sends it again.
 *
 * This replaces the methods `write` and `end` of Node's own response, for one request. Everything passes these: results and exceptions
 * after all interceptors, serializers and filters, and also redirects, views and streams.
 */

/** Whether the answer has been sent, or has begun to be. */
export function isSent({ headersSent, sent, raw }: HttpResponse): boolean {
  return headersSent === true || sent === true || raw?.headersSent === true;
}

/** Calls `listener` in the async context of the code that begins to send the response. */
export function onSend(response: HttpResponse, listener: () => void): void {
  const node = nodeResponseOf(response);
  // A mock in a unit test may have no such method.
  const { writeHead } = node as Partial<NodeResponse>;
  if (!writeHead) return;
  node.writeHead = (...args) => {
    listener();
    return writeHead.apply(node, args);
  };
}

export type Headers = Readonly<Record<string, unknown>>;

/** What a client got. Some headers are left out: see {@link STORED_HEADERS}. */
export interface CapturedResponse {
  readonly status: number;
  readonly headers: Headers;
  /** A string if it is text, which takes less room, and which operators can read. */
  readonly body: Buffer | string;
}

/** Status and headers. */
type Head = Omit<CapturedResponse, 'body'>;

/** All other headers belong to one request or one person: cookies, dates, lengths, rate limits, CORS. */
const STORED_HEADERS = [
  'Content-Type',
  'Content-Encoding',
  'Content-Disposition',
  'Content-Language',
  'Content-Location',
  'Location',
  'ETag',
  'Last-Modified',
  'Link',
  'Cache-Control',
];

export function storedHeadersOf(response: HttpResponse): Headers {
  const set = STORED_HEADERS.map((name) => [name, response.getHeader(name)] as const);
  return Object.fromEntries(set.filter(([, value]) => value !== undefined));
}

/**
 * Calls `keep` with the answer, and sends the last piece of it only when `keep` has ended. So whoever has the whole answer gets the same
 * one again.
 *
 * @param keep gets undefined if the answer has more than `maxBytes`
 */
export function holdUntilStored(
  response: HttpResponse,
  maxBytes: number,
  keep: (sent: CapturedResponse | undefined) => Promise<void>,
): void {
  const node = nodeResponseOf(response);
  const [write, end] = [node.write.bind(node), node.end.bind(node)];
  const body = new Body(maxBytes);
  let head: Head | undefined;
  /** The last piece so far. It is sent when the next one comes. */
  let held: Piece | undefined;
  node.write = (...piece) => {
    head ??= headOf(response);
    // Sends the head although the first piece is held back. If the source fails from now on, no other answer may follow.
    if (!node.headersSent) node.writeHead(node.statusCode);
    const before = held;
    held = withoutCallback(piece);
    body.add(piece);
    return before ? write(...before) : true;
  };
  node.end = (...last) => {
    body.add(last);
    node.write = () => true; // For everybody else the answer has ended.
    node.end = () => node;
    const putHeadBack = rememberHead(node);
    const letGo = (): void => {
      Object.assign(node, { write, end });
      putHeadBack();
      if (held) write(...held);
      end(...last);
    };
    const sent = body.whole && capturedResponse(response, head ?? headOf(response), body.whole, maxBytes);
    void keep(sent).then(letGo, letGo);
    return node;
  };
}

function headOf(response: HttpResponse): Head {
  return { status: response.statusCode, headers: storedHeadersOf(response) };
}

/**
 * Returns a function that restores status and headers.
 *
 * While the end is held back, a timer may see that nothing was sent, and answer 504. That must not become the head of our body.
 */
function rememberHead(node: NodeResponse): () => void {
  const [status, headers] = [node.statusCode, node.getHeaders()];
  return () => {
    if (node.headersSent) return;
    node.statusCode = status;
    const present = node.getHeaders();
    for (const name of Object.keys({ ...present, ...headers })) {
      if (headers[name] === undefined) node.removeHeader(name);
      else if (headers[name] !== present[name]) node.setHeader(name, headers[name]);
    }
  };
}

function capturedResponse(
  response: HttpResponse,
  { status, headers }: Head,
  sent: Buffer,
  maxBytes: number,
): CapturedResponse {
  const { 'Content-Encoding': encoding, ...others } = headers;
  const decode = response.raw && DECODERS[String(encoding)];
  try {
    if (decode) return { status, headers: others, body: textOf(decode(sent, { maxOutputLength: maxBytes })) };
  } catch {
    // The body is not compressed, although its header says so, e.g. in an answer to HEAD. It is kept as it is.
  }
  // An answer to HEAD has a length and no body.
  const length = response.getHeader('Content-Length');
  const ofHead = sent.length === 0 && Number(length) > 0 && { 'Content-Length': length };
  return { status, headers: { ...headers, ...ofHead }, body: textOf(sent) };
}

/**
 * With Fastify, the body is compressed before it gets here. It is kept uncompressed, because a repetition is compressed again. Express
 * compresses it afterwards.
 */
const DECODERS: Readonly<Record<string, typeof gunzipSync>> = {
  gzip: gunzipSync,
  deflate: inflateSync,
  br: brotliDecompressSync,
};

/** From now on, whatever anybody sends, the client gets `answer`. */
export function sendInstead(response: HttpResponse, answer: CapturedResponse): void {
  const { status, headers } = answer;
  const body = Buffer.from(answer.body as string);
  const node = nodeResponseOf(response);
  const prepare = (): void => {
    response.status(status);
    for (const name of STORED_HEADERS) if (!(name in headers)) response.removeHeader(name);
    for (const [name, value] of Object.entries(headers)) {
      if (response.raw) response.header(name, value);
      else node.setHeader(name, value); // Express would add a charset.
    }
  };
  if (response.raw) {
    const send = response.send.bind(response);
    response.send = () => {
      response.send = send;
      prepare();
      // For HEAD, Fastify sends the length of what it gets here, and nothing else.
      const given = body.length > 0 ? body : Buffer.alloc(Number(headers['Content-Length'] ?? 0));
      return send(given.length > 0 ? given : undefined);
    };
    return;
  }
  const [write, end] = [node.write.bind(node), node.end.bind(node)];
  node.write = () => true;
  node.end = () => {
    Object.assign(node, { write, end });
    if (response.getHeader('Content-Length') !== undefined) response.removeHeader('Content-Length');
    if (body.length > 0) node.setHeader('Content-Length', body.length);
    prepare();
    return end(body);
  };
}

function textOf(body: Buffer): Buffer | string {
  const text = body.toString();
  return Buffer.from(text).equals(body) ? text : body;
}

function nodeResponseOf(response: HttpResponse): NodeResponse {
  return (response.raw ?? response) as unknown as NodeResponse;
}

/** Calls the callback at once, so that nobody waits for a piece that is held back. */
function withoutCallback(piece: Piece): Piece {
  const callback = piece.find((part) => typeof part === 'function') as (() => void) | undefined;
  if (callback) queueMicrotask(callback);
  return piece.filter((part) => part !== callback) as unknown as Piece;
}

/** Everything that was written, unless it is more than `maxBytes`. */
class Body {
  #pieces: Buffer[] = [];
  #bytes = 0;

  constructor(private readonly maxBytes: number) {}

  add([chunk, encoding]: Piece): void {
    if (typeof chunk === 'function' || (chunk ?? undefined) === undefined) return;
    if (this.#bytes > this.maxBytes) return;
    const piece =
      typeof chunk === 'string'
        ? Buffer.from(chunk, (encoding ?? 'utf8') as BufferEncoding)
        : Buffer.from(chunk as Uint8Array);
    this.#bytes += piece.length;
    this.#pieces.push(piece);
    if (this.#bytes > this.maxBytes) this.#pieces = [];
  }

  get whole(): Buffer | undefined {
    return this.#bytes > this.maxBytes ? undefined : Buffer.concat(this.#pieces);
  }
}

type Piece = [chunk?: unknown, encoding?: unknown, callback?: unknown];

/** The part of Node's own response that is used here. Express and Fastify both write to it. */
interface NodeResponse {
  readonly headersSent: boolean;
  statusCode: number;
  writeHead(status: number): unknown;
  write(...piece: Piece): boolean;
  end(...piece: Piece): unknown;
  getHeaders(): Headers;
  setHeader(name: string, value: unknown): unknown;
  removeHeader(name: string): unknown;
}
