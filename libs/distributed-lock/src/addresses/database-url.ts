// Normalizes PostgreSQL and MySQL URLs. `parseStoreAddress()` calls it.

import { encodeLogin, invalidUrl } from './url-text.js';

/** A login without reserved characters, or no login. Any later `@` belongs to the database name or the query. */
const WELL_FORMED =
  /^(?:([^/?#]*)@)?((?:[\w.%-]*|\[[\da-f:]+\])(?::\d+)?(?:\/[^/?#:]*)?(?:\?[\w.-]+=.*)?)$/is;
const SOCKET_PARAMETER = /^\/.*[?&](?:host|socket|socketPath|unix_socket)=/is;

/**
 * Rewrites a PostgreSQL or MySQL URL so that the drivers can parse it. The password may lack its percent-encoding, and a socket URL its host.
 *
 * @param rest what follows the scheme and its colon
 * @throws {LockConfigInvalidError} it names neither a host nor a socket
 */
export function normalizeDatabaseUrl(driver: string, rest: string, example: string): URL {
  const text = rest.startsWith('//') ? rest.slice(2) : '';
  const [, login, server = text] = WELL_FORMED.exec(text) ?? /^(.*)@(.*)$/s.exec(text) ?? [];
  const href = `${driver}://${encodeLogin(login)}${SOCKET_PARAMETER.test(server) ? 'localhost' : ''}${server}`;
  const url = URL.parse(href);
  if (url?.host) return url;
  throw invalidUrl(`${driver}:${rest}`, `names no server. Write ${example}`);
}
