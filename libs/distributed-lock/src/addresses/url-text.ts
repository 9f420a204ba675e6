// Encodes, decodes and masks the secrets in store URLs. The URL parsers, `storesAt()` and the CLI call it.

import { LockConfigInvalidError, unquoted } from '../core/index.js';

/** Percent-decodes `text`. If it is not valid percent-encoding, it is taken literally: a password may contain a bare `%`. */
export function decoded(text: string): string {
  try {
    return decodeURIComponent(text);
  } catch {
    return text;
  }
}

/** Accepts a login with or without percent-encoding. */
export function encodeLogin(login: string | undefined): string {
  if (login === undefined) return '';
  const [username = '', ...password] = login.split(':');
  return `${[username, password.join(':')].map((part) => encodeURIComponent(decoded(part))).join(':')}@`;
}

const SCHEME = /^(?:[a-z][\w+-]*:){1,2}\/\/|^(?:sqlite|memory|zookeeper|etcd|consul|[a-z]+\+[a-z]+):/i;
/** A parameter with a secret name, or with a JSON or PEM value. */
const SECRET_PARAMETER = /[?&;,\s][\w.-]*(?:(?:pass|pwd|secret|token|auth)[\w.-]*\s*=|=(?=\{|%7B|-----))/gi;

/**
 * A store URL with its secrets masked, for logs. If in doubt, it masks too much. Text that is not a URL is masked entirely.
 *
 * @example
 * withoutPassword('redis://billing:secret@localhost:6379'); // 'redis://billing:***@localhost:6379'
 */
export function withoutPassword(text: string): string {
  const url = unquoted(text);
  const scheme = SCHEME.exec(url)?.[0];
  if (scheme === undefined) return url && '***';
  const rest = url.slice(scheme.length);
  const at = rest.lastIndexOf('@');
  if (at < 0 || /^sqlite/i.test(scheme)) return scheme + maskParameters(rest);
  const login = rest.slice(0, at);
  // The "@" may be inside a parameter, so both sides of it may be secret.
  if (login.search(SECRET_PARAMETER) >= 0) return `${scheme}***`;
  const user = /^[^:/,@]*:/.exec(login)?.[0] ?? '';
  // Outside SQL, a login without a colon is often a password or token.
  const isUserOnly = !login.includes(':') && /^(?:postgres|mysql|mariadb)/i.test(scheme);
  return scheme + (isUserOnly ? login : `${user}***`) + maskParameters(rest.slice(at));
}

function maskParameters(text: string): string {
  return text.replace(new RegExp(`(${SECRET_PARAMETER.source}).*?(?=&[\\w-]+=|$)`, 'gis'), '$1***');
}

/** The error for a URL that cannot be used. It shows only the scheme, because a secret can be anywhere in a malformed URL. */
export function invalidUrl(text: string, why: string): LockConfigInvalidError {
  const shown = /^(?:memory|sqlite|redis|postgres|mysql|)$/.test(text)
    ? text
    : `${SCHEME.exec(text)?.[0].replace(/:.*/, ':') ?? ''}…`;
  return new LockConfigInvalidError(`store "${shown}" ${why}.`);
}
