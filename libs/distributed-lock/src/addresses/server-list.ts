// Parses a comma-separated list of servers. `parseStoreAddress()` uses it for Sentinel, Redis Cluster, etcd, ZooKeeper
// and Consul.

import type { ConnectionOptions } from 'node:tls';

import { takeTlsParameters } from './tls-parameters.js';
import { decoded } from './url-text.js';

/** Where a server listens. */
export interface ServerAddress {
  readonly host: string;
  readonly port: number;
}

/** Name and password of a user of the store. */
export interface Login {
  readonly username: string;
  readonly password: string;
}

/** Several servers of one store. */
export interface ServerList {
  readonly addresses: readonly ServerAddress[];
  /** The addresses as URLs, without a login. */
  readonly urls: readonly string[];
  /** The first login in the list. */
  readonly login?: Login;
  /** The path after the last server, without a trailing slash. */
  readonly path: string;
  readonly query: URLSearchParams;
  /** From the TLS parameters of the query. */
  readonly tls?: ConnectionOptions;
}

export interface ServerListForm {
  /** The allowed schemes of a server's URL. The first is the default. */
  readonly schemes: readonly [string, ...string[]];
  readonly port: number;
  readonly allowsPath?: boolean;
  /** The query parameters allowed besides those for TLS. */
  readonly parameters?: RegExp;
}

/** @returns null unless the text is `host[:port],host[:port]`, with an optional scheme and login for each server */
export function readServerList(text: string, form: ServerListForm): ServerList | null {
  const [, list = '', path = '', search] = /^((?::\/\/|\/,|[^/?])*)([^?]*?)\/?(?:\?(.*))?$/s.exec(text) ?? [];
  const query = new URLSearchParams(search);
  const tls = takeTlsParameters(query);
  if (path !== '' && (!form.allowsPath || path.includes('@'))) return null;
  if (query.keys().some((name) => !form.parameters?.test(name))) return null;
  const servers = list.split(',').map((each) => readServer(each.trim(), form));
  if (!servers.every((server) => server !== null)) return null;
  const known = servers.find(({ login }) => login.username + login.password !== '');
  return {
    addresses: servers.map(({ host, port }) => ({ host: host.replace(/[[\]]/g, ''), port })),
    urls: servers.map(({ scheme, host, port }) => `${scheme}://${host}:${port}`),
    ...(known && { login: known.login }),
    path,
    query,
    ...(tls && { tls }),
  };
}

function readServer(text: string, { schemes, port }: ServerListForm) {
  const [, written = schemes[0], rest = ''] = /^(?:([a-z]+):\/\/)?(.*)$/i.exec(text) ?? [];
  const scheme = written.toLowerCase().replace('valkey', 'redis');
  const generic = `server://${rest}`; // a scheme without a default port, so that `URL` preserves the given port
  if (!schemes.includes(scheme) || !URL.canParse(generic)) return null;
  const url = new URL(generic);
  if (url.host === '' || !/^\/?$/.test(url.pathname + url.search + url.hash)) return null;
  const login = { username: decoded(url.username), password: decoded(url.password) };
  return { scheme, host: url.hostname, port: Number(url.port || port), login };
}
