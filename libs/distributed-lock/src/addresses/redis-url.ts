// Normalizes the accepted forms of a Redis or Valkey address. `parseStoreAddress()` and the Redis stores call it.

import { unquoted } from '../core/index.js';
import { encodeLogin, decoded, invalidUrl } from './url-text.js';

const SOCKET = /^(?:unix|(?:redis|valkey)[+-](?:unix|socket)):(?:\/\/)?(?:(?!\/)(.*)@)?(\/[^?]*)\??(.*)$/is;
const SERVER = /^(?:redis|valkey)(s?):\/\/(.*)$/is;
/** StackExchange.Redis format, which Azure hands out: `host:6380,password=…,ssl=True`. */
const CONNECTION_STRING = /^[\w.-]+:\d+,\s*\w+=/;
/** A well-formed authority followed by a query. Any later `@` belongs to the query. */
const WITH_QUERY = /^(?:([^/?#]*)@)?((?:[\w.-]+|\[[\da-f:]+\])(?::\d+)?(?:\/\d*)?\?[\w.-]+=.*)$/is;

/** Whether `text` is meant as one Redis or Valkey server. */
export function isRedisUrl(text: string): boolean {
  return /^(?:redis|valkey)s?:/i.test(text) || SOCKET.test(text) || CONNECTION_STRING.test(text);
}

/**
 * Rewrites each accepted form as a `redis://` or `rediss://` URL that ioredis can parse.
 *
 * @throws {LockConfigInvalidError} no host, or a database that is not a number
 */
export function normalizeRedisUrl(written: string, example: string = 'redis://host:port[/db]'): URL {
  const text = unquoted(written);
  const href = fromSocket(text) ?? fromConnectionString(text) ?? fromServer(text) ?? '';
  const url = URL.parse(href);
  if (!url?.host) throw invalidUrl(text, `names no server. Write ${example}`);
  if (/^\/?\d*\/?$/.test(url.pathname)) return url;
  throw invalidUrl(text, 'names a database that is not a number. Use an integer from 0, or omit it');
}

function fromServer(text: string): string | undefined {
  const [, secure, rest = ''] = SERVER.exec(text) ?? [];
  if (secure === undefined) return undefined;
  const [, login, server = rest] = WITH_QUERY.exec(rest) ?? /^(.*)@(.*)$/s.exec(rest) ?? [];
  return `redis${secure}://${encodeLogin(login)}${server}`;
}

function fromSocket(text: string): string | undefined {
  const [, login, path, search] = SOCKET.exec(text) ?? [];
  if (path === undefined) return undefined;
  const query = new URLSearchParams(search);
  query.set('path', decoded(path));
  const database = query.get('database') ?? query.get('virtual_host') ?? '';
  return `redis://${encodeLogin(login)}localhost/${database}?${query.toString()}`;
}

function fromConnectionString(text: string): string | undefined {
  if (!CONNECTION_STRING.test(text)) return undefined;
  const [server = '', ...settings] = text.split(',').map((part) => part.trim());
  const setting = (name: string): string =>
    encodeURIComponent(
      settings.find((each) => each.toLowerCase().startsWith(`${name}=`))?.slice(name.length + 1) ?? '',
    );
  const tls = settings.filter((each) => /^(?:ssl|tls)/i.test(each)).join('&');
  return `redis://${setting('user')}:${setting('password')}@${server}/${setting('defaultdatabase')}?${tls}`;
}
