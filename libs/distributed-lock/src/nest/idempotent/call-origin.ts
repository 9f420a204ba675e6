// Collects what tells an `@Idempotent` call from another one with the same key and fingerprint. `IdempotentMethodCall`
// passes it on, and idempotency/records/call-origin.ts stores and compares it.

import type { LockService } from '../../core/index.js';
import { CallOrigin, isInCallWithSteps, type OriginParts } from '../../idempotency/index.js';
import { hostParametersOf } from '../framework/nest-common.js';
import type { AppIdempotency } from '../methods/app-services.js';
import { isKnownAtBoot, stablePartOf } from '../methods/provider-identity.js';
import { anyUserIdOf, nameFrom, senderOf } from '../requests/callers.js';
import { defaultKeyHeaderOf, hasRandomUuid } from '../requests/client-key.js';
import type { HttpRequest } from '../requests/http-request.js';
import { oncePerMethod } from '../requests/idempotent-method.js';
import type { CallerRequest } from '../transports/transport.js';
import type { CallFacts, CallIdentity } from './call-identity.js';

/** The claims in which common identity providers name a tenant. */
const TENANT_CLAIMS = ['tenantId', 'tenant_id', 'tid', 'orgId', 'org_id', 'organizationId'];

type Claims = Readonly<Record<string, unknown>>;

/**
 * Undefined if nothing but its record identifies the call, as for most routes.
 *
 * @param hasSteps true if the method has `@CurrentAttempt()`
 */
export function originOf(
  identity: CallIdentity,
  app: AppIdempotency,
  locks: LockService,
  hasSteps: boolean,
): CallOrigin | undefined {
  if (identity.isUnkeyed) return undefined;
  const { facts } = identity;
  const { method, request } = facts;
  const { keyOf, options } = method;
  const ofClass = keyOf || options.name != null || facts.data.request ? undefined : classPartOf(facts.self);
  if (!request) return ofClass && new CallOrigin(ofClass);
  // Another user or a recovery may finish a call with steps. Its payment would be charged, and never booked.
  const isInSteps = isInCallWithSteps();
  const mayBeFinishedByOthers = keyOf !== undefined && (hasSteps || isInSteps);
  const hasTenant = locks.hasTenants || options.tenant !== undefined || options.caller === 'anybody';
  const hasArgumentKey = !keyOf && !facts.hasClientKey && options.fingerprint === undefined;
  const requestKey = facts.hasClientKey ? undefined : defaultKeyHeaderOf(request);
  const ofUser = options.caller || mayBeFinishedByOthers ? undefined : userOf(facts, request, app);
  const parts: OriginParts = {
    user: ofUser?.user,
    issuer: ofUser?.issuer,
    tenant: hasTenant || isInSteps ? undefined : tenantOf(claimsOf(request)),
    key: hasArgumentKey && !isInSteps ? requestKey : undefined,
    guest: guestOf(facts, request, app),
    path: facts.data.request && originalPathOf(facts.data.request),
    host: locks.hasTenants || options.tenant !== undefined ? undefined : hostOf(facts),
    class: ofClass?.class,
    late: ofClass?.late,
  };
  return requestKey || CallOrigin.hasParts(parts)
    ? new CallOrigin(parts, keyOf !== undefined, requestKey)
    : undefined;
}

/** For a call whose record is named after its method, which subclasses inherit. */
function classPartOf(self: unknown): OriginParts | undefined {
  const type: unknown = typeof self === 'function' ? self : (self as object | undefined)?.constructor;
  if (typeof type !== 'function') return undefined;
  const name = stablePartOf(type.name);
  return name === '' ? undefined : { class: name, late: isKnownAtBoot(type) ? undefined : true };
}

const hasHostParameter = oncePerMethod((method) => hostParametersOf(method).length > 0);

/** The host is a part of neither a record's id nor its fingerprint. Its spelling may differ in case. */
function hostOf({ method, args, data }: CallFacts): string | undefined {
  if (!data.request || !hasHostParameter(method)) return undefined;
  const positions = hostParametersOf(method).sort((a, b) => a - b);
  return JSON.stringify(positions.map((index) => args[index])).toLowerCase();
}

/** The user is left out where the id of the record has it. */
function userOf({ method }: CallFacts, request: CallerRequest, app: AppIdempotency): OriginParts {
  const claims = claimsOf(request);
  const isGuessedFromSub = !app.caller && claims['id'] === undefined && claims['sub'] !== undefined;
  const issuer = isGuessedFromSub ? nameFrom(claims['iss']) : undefined;
  if (request.user && !method.keyOf && !app.sharesClientKeys) return { issuer };
  const user = senderOf(app, request) ?? (request.user ? anyUserIdOf(request) : nameFrom(claims['sub']));
  return { user, issuer };
}

/** Passport puts the claims into `user`, and the JWT middlewares of Express into `auth`. */
function claimsOf(request: CallerRequest): Claims {
  const { auth } = request as { readonly auth?: { readonly payload?: unknown } | null };
  return Object(request.user || (auth?.payload ?? auth)) as Claims;
}

function tenantOf(claims: Claims): string | undefined {
  for (const name of TENANT_CLAIMS) {
    const tenant = nameFrom(claims[name]);
    if (tenant !== undefined) return tenant;
  }
  return undefined;
}

/** Guests share a fallback such as `'guest'`. A random key already tells them apart, and their cookie may change. */
function guestOf(
  { method, data, clientKey }: CallFacts,
  request: CallerRequest,
  app: AppIdempotency,
): string | undefined {
  if (request.user || !data.request || clientKey === undefined || hasRandomUuid(clientKey)) return undefined;
  const caller = (method.options.caller ?? app.caller) as AppIdempotency['caller'] | 'anybody';
  if (typeof caller !== 'function' || senderOf({ caller }, request) !== undefined) return undefined;
  const cookie = request.headers?.['cookie'];
  return typeof cookie === 'string' ? cookie : '';
}

/** Undefined unless a middleware or a mount point has changed the path. */
function originalPathOf(request: HttpRequest): string | undefined {
  const { originalUrl, url } = request as { readonly originalUrl?: string; readonly url?: string };
  if (originalUrl === undefined || originalUrl === url) return undefined;
  const [original] = originalUrl.split('?');
  return original === url?.split('?')[0] ? undefined : original;
}
