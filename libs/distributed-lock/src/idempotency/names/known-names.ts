// All names from which an idempotent call guesses what a value, a header or a request means.
//
// A name is evidence, and never proof. So the rules that read them may only refuse or stop a call, and never replay a result
// or run work again. docs/reference/known-names.md has the same lists, and a spec compares them.

/** The names of values are in lower-case words, so `user id` stands for `userId`, `user_id`, `user-id` and `user.id`. */
export const KNOWN_NAMES = {
  // Whether equal arguments may be a second payment.
  notAmounts: ['id', 'ids', 'number', 'code', 'year', 'month', 'at', 'version', 'status', 'type'],
  operations: ['request', 'idempotency', 'event', 'message', 'transaction', 'operation', 'external', 'psp'],
  idEndings: ['id', 'uuid', 'key', 'reference'],
  businessObjects: [
    'body',
    'payment',
    'intent',
    'charge',
    'order',
    'invoice',
    'refund',
    'transfer',
    'payout',
  ],
  retryHeaders: ['x-idempotency-key'],
  browserHeaders: ['sec-fetch-site'],

  // Who has sent a request.
  loginProperties: ['session', 'auth', 'user', 'currentUser'],
  users: ['user id', 'uid', 'sub'],
  // They may change, or several users may share them, so they only stand in for a credential.
  userHints: ['email', 'username', 'account id', 'data id'],
  tenants: ['tenant', 'tenant id', 'org id', 'organization id', 'organisation id', 'workspace id'],
  tenantClaims: ['tenantId', 'tenant_id', 'tid', 'orgId', 'org_id', 'organizationId'],
  // Other schemes sign each request anew.
  tokenSchemes: ['Bearer', 'Basic', 'Token'],
  apiKeyHeaders: ['x-api-key'],
  jwtHeaders: ['authorization', 'x-access-token', 'x-auth-token'],
  loginCookies: ['sess', 'sid', 'token', 'jwt', 'auth'],
  notLoginCookies: ['csrf', 'xsrf'],
  signatureHeaders: ['signature', 'hmac'],

  // Whether an outgoing request that got no answer is safe to send again.
  harmlessPaths: [
    'search',
    'msearch',
    'mget',
    'count',
    'query',
    'token',
    'traces',
    'logs',
    'metrics',
    'envelope',
  ],
  awsReads: ['Get', 'List', 'Describe', 'Query', 'Scan'],
  keyHeaders: ['idempoten', 'paypal-request-id'],
  // Stripe's SDK makes such a key for each call that has none. A rerun would send another.
  throwawayKeys: ['-node-retry-'],
} as const;

const anyOf = (list: keyof typeof KNOWN_NAMES): string => `(?:${KNOWN_NAMES[list].join('|')})`;

/** Each pattern matches the path of a value in lower-case words, such as `event data payment id`. */
export const VALUE_NAMES = {
  notAmount: new RegExp(`\\b${anyOf('notAmounts')}$`),
  /** The `externalId` of a user is not that of the operation. */
  operationId: new RegExp(`(?<!\\buser )\\b${anyOf('operations')} ${anyOf('idEndings')}$`),
  businessId: new RegExp(`\\b${anyOf('businessObjects')} id$`),
  /** The first word is the place, such as `session`. A user further down may be somebody else, such as a manager. */
  user: new RegExp(`^(?:\\w+ (?:x |payload )?${anyOf('users')}|(?:user|claims) id)$`),
  userHint: new RegExp(`^claims ${anyOf('userHints')}$`),
  tenant: new RegExp(`\\b${anyOf('tenants')}$`),
  signature: new RegExp(`^header .*${anyOf('signatureHeaders')}`),
} as const;

/** The patterns for the headers of an incoming request. */
export const CREDENTIAL_NAMES = {
  /** What precedes the token in an `Authorization` header. */
  tokenScheme: new RegExp(`^${anyOf('tokenSchemes')} +`, 'i'),
  /** Matches the JSON of all claims that have a tenant. */
  mayNameTenant: new RegExp(KNOWN_NAMES.tenants.map((name) => name.split(' ')[0]).join('|'), 'i'),
  loginCookie: new RegExp(`^(?!.*${anyOf('notLoginCookies')}).*${anyOf('loginCookies')}`, 'i'),
} as const;

const HARMLESS_PATH = new RegExp(`/_?${anyOf('harmlessPaths')}/?$`);
const AWS_READ = new RegExp(`\\.(?:Batch)?${anyOf('awsReads')}`);
const KEY_HEADER = new RegExp(anyOf('keyHeaders'), 'i');
const THROWAWAY_KEY = new RegExp(anyOf('throwawayKeys'));

/** True if an outgoing request's path, without its query, is that of a search, a login or telemetry. */
export function isHarmlessPath(path: string): boolean {
  return HARMLESS_PATH.test(path);
}

/** True if a header of an outgoing request has the program's own idempotency key, or names a read of AWS. */
export function isRepeatableByHeader(name: string, value: string): boolean {
  if (KEY_HEADER.test(name)) return !THROWAWAY_KEY.test(value);
  return name.toLowerCase() === 'x-amz-target' && AWS_READ.test(value);
}
