// Collects what tells an `@Idempotent` call from another one with the same key and fingerprint. `IdempotentMethodCall`
// passes it on, and idempotency/records/call-origin.ts stores and compares it.

import type { ExecutionContext } from '@nestjs/common';

import type { LockService } from '../../locks/index.js';
import { CallOrigin, isInCallWithSteps, KNOWN_NAMES, type OriginParts } from '../../idempotency/index.js';
import { hostParametersOf } from '../framework/nest-common.js';
import type { AppIdempotency } from '../methods/app-services.js';
import type { MethodPlan } from '../methods/method-plan.js';
import { isKnownAtBoot, stablePartOf } from '../methods/provider-identity.js';
import { anyUserIdOf, nameFrom, senderOf } from '../requests/callers.js';
import { defaultKeyHeaderOf, isRandomKey } from '../requests/client-key.js';
import type { HttpRequest } from '../requests/http-request.js';
import { oncePerMethod } from '../requests/idempotent-method.js';
import { isFromPerson, loginOf, type Login } from '../requests/logins.js';
import { currentExecutionContext } from '../transports/request-context.js';
import type { CallerRequest } from '../transports/transport.js';
import type { CallFacts, CallIdentity } from './call-identity.js';
import { idsInBody, impliedKeyOf } from './implied-key.js';

type Claims = Readonly<Record<string, unknown>>;

/** Undefined if nothing but its record identifies the call, as for most routes. */
export function originOf(
  identity: CallIdentity,
  app: AppIdempotency,
  locks: LockService,
  plan: MethodPlan,
): CallOrigin | undefined {
  if (identity.isUnkeyed) return undefined;
  const { facts } = identity;
  const { method, request } = facts;
  const { keyOf, options } = method;
  const ofClass = keyOf || options.name != null || facts.data.request ? undefined : classPartOf(facts.self);
  if (!request) return ofClass && new CallOrigin(ofClass);
  // Another user or a recovery may finish a call with steps. Its payment would be charged, and never booked.
  const isInSteps = isInCallWithSteps();
  const mayBeFinishedByOthers = keyOf !== undefined && (plan.attemptParameters.length > 0 || isInSteps);
  const hasTenant = locks.hasTenants || options.tenant !== undefined || options.caller === 'anybody';
  const hasArgumentKey = !keyOf && !facts.hasClientKey && options.fingerprint === undefined;
  const requestKey = facts.hasClientKey ? undefined : defaultKeyHeaderOf(request);
  const ofUser = options.caller || mayBeFinishedByOthers ? undefined : userOf(facts, request, app);
  const handled = facts.hasClientKey || isInSteps ? undefined : webRequestOf(request, app);
  const impliedKey = (): string | undefined =>
    handled?.isFromPerson ? impliedKeyOf(facts, plan, handled.context) : undefined;
  const parts: OriginParts = {
    user: ofUser?.user,
    issuer: ofUser?.issuer,
    tenant: hasTenant || isInSteps ? undefined : tenantOf(claimsOf(request)),
    key: hasArgumentKey && !isInSteps ? (requestKey ?? impliedKey()) : undefined,
    guest: guestOf(facts, request, app),
    path: facts.data.request && originalPathOf(facts.data.request),
    params: paramsOf(facts),
    host: locks.hasTenants || options.tenant !== undefined ? undefined : hostOf(facts),
    class: ofClass?.class,
    late: ofClass?.late,
    sender:
      handled && senderIn(handled, facts, requestKey, { user: ofUser !== undefined, tenant: !hasTenant }),
  };
  return requestKey || CallOrigin.hasParts(parts)
    ? new CallOrigin(parts, keyOf !== undefined, requestKey)
    : undefined;
}

/** The HTTP or GraphQL request during which a method was called. */
interface WebRequest {
  readonly context: ExecutionContext;
  readonly login: Login;
  /** True if the user is known without a search. */
  readonly isIdentified: boolean;
  /** False if it may be a webhook. Its sender repeats a rejected call until the record has expired, as a broker does. */
  readonly isFromPerson: boolean;
}

/** Undefined for a message. Its broker would redeliver it until its record has expired, and it would then run again. */
function webRequestOf(request: CallerRequest, app: AppIdempotency): WebRequest | undefined {
  const context = currentExecutionContext();
  const type: string | undefined = context?.getType();
  if (!context || (type !== 'http' && type !== 'graphql')) return undefined;
  const login = loginOf(request);
  const isIdentified = (senderOf(app, request) ?? anyUserIdOf(request)) !== undefined;
  return { context, login, isIdentified, isFromPerson: isIdentified || isFromPerson(request, login) };
}

/** @param compared which parts of the login count for this method */
function senderIn(
  { context, login, isIdentified }: WebRequest,
  facts: CallFacts,
  requestKey: string | undefined,
  compared: { readonly user: boolean; readonly tenant: boolean },
): OriginParts['sender'] {
  const comparesUser = compared.user && !isIdentified;
  const user = comparesUser ? login.id : undefined;
  const tenant = compared.tenant ? login.tenant : undefined;
  const secrets = comparesUser && login.secrets.length > 0 ? login.secrets : undefined;
  if ((user ?? tenant ?? secrets) === undefined) return undefined;
  const retry = secrets && (requestKey && isRandomKey(requestKey) ? requestKey : idsInBody(facts));
  return { handler: `${context.getClass().name}.${context.getHandler().name}`, user, tenant, secrets, retry };
}

/** A record is named after the route's pattern. `fingerprint: false` compares nothing, and a business key names its row. */
function paramsOf({ method, data, hasClientKey }: CallFacts): string | undefined {
  if (!hasClientKey || !method.options.fingerprint) return undefined;
  const values = Object.values(data.request?.params ?? {});
  return values.length > 0 ? JSON.stringify(values) : undefined;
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
  for (const name of KNOWN_NAMES.tenantClaims) {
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
  if (request.user || !data.request || clientKey === undefined || isRandomKey(clientKey)) return undefined;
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
