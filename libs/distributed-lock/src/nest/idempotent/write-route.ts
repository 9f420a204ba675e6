// Decides for each request to a route under `idempotentRoutes` whether it is protected. A protected request runs as it
// would under the class decorator, and has the same record. idempotent-routes.ts creates one `WriteRoute` for each route.

import { warn, WarnOnce, type LockService } from '../../core/index.js';
import { sendsEvents, sendsOwnResponse } from '../framework/nest-internals.js';
import type { AroundHandler } from '../framework/route-patches.js';
import { busyCountOf, isLocked, type LockedMethod } from '../locked/locked-call.js';
import { bindLocks, type AppIdempotency } from '../methods/app-services.js';
import { enter } from '../methods/invoke.js';
import { planOf, type BodyRunner, type MethodCall } from '../methods/method-plan.js';
import { readMethodSource, type Method, type MethodPlace } from '../methods/method-source.js';
import { decoratedMethodsOf, labelOf } from '../methods/wrap-method.js';
import { senderOf } from '../requests/callers.js';
import { DEFAULT_KEY_HEADER } from '../requests/client-key.js';
import { hasUnreadableUpload } from '../requests/http-payload.js';
import type { HttpRequest } from '../requests/http-request.js';
import {
  idempotentMethod,
  type IdempotentMethod,
  type IdempotentOptions,
} from '../requests/idempotent-method.js';
import { UnparsedBody } from '../requests/unparsed-body.js';
import { IdempotentMethodCall } from './idempotent-call.js';
import { streamingDecoratorOf } from './idempotent-class.js';

/** Why a request with a key is not protected, and how to change that. */
interface Obstacle {
  readonly reason: string;
  readonly advice: string;
}

const OWN_RESPONSE: Obstacle = {
  reason: 'the handler sends its own response',
  advice:
    'return the body. Use @Res({ passthrough: true }) only for headers and status, and @Redirect() for a redirect',
};
const STREAM: Obstacle = { reason: 'the handler returns a stream', advice: 'return a promise of one value' };
const ANONYMOUS: Obstacle = {
  reason: 'nothing identifies its caller',
  advice:
    "let idempotency.caller return the user's id, or write @Idempotent({ required: false, caller: 'anybody' }) on a " +
    'route whose response anybody may see',
};
const UNREADABLE_CONTENT: Obstacle = {
  reason: 'its upload or unparsed body cannot be compared',
  advice: 'write @Idempotent({ required: false, fingerprint }), with a function that identifies the content',
};

export class WriteRoute {
  /** Undefined if no response of this route can be stored. */
  readonly method: IdempotentMethod | undefined;
  readonly #obstacle: Obstacle | undefined;
  readonly #label: string;
  readonly #header: string;
  readonly #warned = new WarnOnce();

  /** @param prototype that of the controller, which may have inherited the method */
  constructor(prototype: object, place: MethodPlace, options: IdempotentOptions) {
    const label = (this.#label = labelOf(prototype, place.name));
    this.#header = (options.header ?? DEFAULT_KEY_HEADER).toLowerCase();
    this.#obstacle = obstacleOfHandler(prototype, place);
    if (this.#obstacle) return;
    const method = place.method as Method;
    const decorated = { ...place, decorator: '@Idempotent', label, method, wrapper: method } as const;
    // The request follows the arguments that Nest passes, however many the method declares.
    this.method = { ...idempotentMethod(decorated, undefined, options, place.owner), requestIndex: 0 };
  }

  /** @param handler what Nest would call. Under instrumentation it is not the function on the prototype */
  around(controller: object, handler: Method, locks: LockService, app: AppIdempotency): AroundHandler {
    let runOnce: ((args: unknown[]) => unknown) | undefined;
    return (args, request, response) => {
      const method = this.#protects(request as HttpRequest, app) && this.method;
      if (!method) return Reflect.apply(handler, controller, args) as unknown;
      runOnce ??= idempotentHandler(method, controller, handler, locks);
      return runOnce([...args, request, response]);
    };
  }

  #protects(request: HttpRequest, app: AppIdempotency): boolean {
    if (request.headers?.[this.#header] === undefined) return false;
    const obstacle = this.#obstacle ?? obstacleOfRequest(request, app, this.#label);
    if (obstacle && this.#warned.isFirst(obstacle))
      warn('CLIENT_KEY_IGNORED', { method: this.#label, ...obstacle });
    return !obstacle;
  }
}

function obstacleOfHandler(prototype: object, place: MethodPlace): Obstacle | undefined {
  if (sendsEvents(place) || readMethodSource(place)?.generator || streamingDecoratorOf(place)) return STREAM;
  return sendsOwnResponse({ owner: prototype, name: place.name }) ? OWN_RESPONSE : undefined;
}

function obstacleOfRequest(request: HttpRequest, app: AppIdempotency, label: string): Obstacle | undefined {
  // A user without an id is a mistake in the option `caller`, and fails the request as under the decorator.
  if (!app.sharesClientKeys && !request.user && senderOf(app, request) === undefined) return ANONYMOUS;
  return UnparsedBody.of(request, label) || hasUnreadableUpload(request) ? UNREADABLE_CONTENT : undefined;
}

/** Runs the handler as if `@Idempotent` were its topmost decorator. So a busy `@Locked` leaves the record free. */
function idempotentHandler(
  method: IdempotentMethod,
  controller: object,
  handler: Method,
  locks: LockService,
): (args: unknown[]) => unknown {
  bindLocks(controller, locks, method.label);
  const below = decoratedMethodsOf(method.owner, method.name);
  const mayLoseRunner = below.length > 0 && below.at(-1)?.wrapper !== handler;
  const skipping = below.filter(isLocked).filter(({ onBusy }) => onBusy !== 'throw');
  const run = (call: MethodCall): unknown => {
    const own = { ...call, method };
    return new IdempotentMethodCall(mayLoseRunner ? storingEachResult(own, skipping) : own).run();
  };
  const topmost = { ...method, method: handler, run };
  const plan = planOf([...below, topmost]);
  return (args) => enter(plan, topmost, controller, args);
}

/**
 * Another library's decorator above `@Locked` may drop the hidden argument with the claim. The body then runs without
 * it, and would count as skipped. This stores its result all the same, unless it may be that of `onBusy`.
 */
function storingEachResult(
  call: MethodCall<IdempotentMethod>,
  skipping: readonly LockedMethod[],
): MethodCall<IdempotentMethod> {
  const countSkips = (): number => skipping.reduce((sum, one) => sum + busyCountOf(one), 0);
  const proceed = async (args?: readonly unknown[], runner?: BodyRunner): Promise<unknown> => {
    const skipsBefore = countSkips();
    let unused = runner;
    const runBody: BodyRunner['runBody'] = (body) => {
      unused = undefined;
      return runner?.runBody(body);
    };
    const result = await call.proceed(args, runner && { ...runner, runBody });
    return unused && countSkips() === skipsBefore ? unused.runBody(() => result) : result;
  };
  return { ...call, proceed };
}
