import { readFile } from 'node:fs/promises';
import { parse, type AnyNode } from 'acorn';
import type { Plugin } from 'esbuild';
import { pathFilter } from '../load-world.js';

/*
 * The page has to load quickly. So its world has only what its minutes need. They go exactly as they do with everything: a test compares
 * them.
 */

/**
 * The source files that the page's bundle does not need: simulated users and scenarios other than the account example,
 * and the library's code for `lockAll()`, outer transactions, idempotency, permits, cooldowns, wait queues, warnings,
 * jobs, the boot, the dashboard and metrics.
 */
const UNUSED =
  /(?:world\/(?:billing\/index|deployment|process|record-server|story)|serialization\/typed-json|warnings\/(?:channel|warn-once)|validation\/mistakes|keys\/unsafe-numbers|memory\/memory-idempotency-store|core\/[a-z]+\/(?:format|inspector|recent-activity|reporter|reports|several-keys|outage-wait|is-error|open-store|boot-wait|turn-wait|key-warnings|last-attempts|on-busy|probe|passed-leases|permits|retained-locks|resumed-lease|reentrant-call|untracked-transactions|transaction-tracker|ambient-transactions|namespace-watch|wait-queue|slot-search|cooldown|lock-order|long-waits|in-transactions|request-scope|call-kind|printable|run-stops)|core\/scheduling\/[\w-]+)\.ts$/;

/**
 * A bundler plugin that shrinks the page: it replaces each export of the `UNUSED` files with a stub that does nothing.
 */
export const withoutUnused: Plugin = {
  name: 'nothing that the page does not use',
  setup(bundler) {
    // Stub out option validation and conversion. The page's options are valid, and none is a string from the
    // environment.
    bundler.onLoad({ filter: pathFilter(/validation\/read-options\.ts$/) }, async ({ path }) => ({
      contents: `${(await readFile(path, 'utf8')).replace(/export function (readOptions|convertOptions)\b/g, 'function unused$1')}
        export const readOptions = (_, given) => given, convertOptions = (given) => given;`,
      loader: 'ts',
    }));
    // The page shows no error's name, and restoring the names would keep every error class in the bundle.
    bundler.onLoad({ filter: pathFilter(/core\/errors\/errors\.ts$/) }, async ({ path }) => ({
      contents: (await readFile(path, 'utf8')).replace(/^keepNames\(\{[^}]*\}\);/m, ''),
      loader: 'ts',
    }));
    // No error of the page comes from another service.
    bundler.onLoad({ filter: pathFilter(/errors\/remote-errors\.ts$/) }, async ({ path }) => ({
      contents: `${(await readFile(path, 'utf8')).replace('export function errorFieldsOf', 'function unused')}
        export const errorFieldsOf = (error) => error ?? {};`,
      loader: 'ts',
    }));
    // The page's key is valid.
    bundler.onLoad({ filter: pathFilter(/keys\/key-text\.ts$/) }, async ({ path }) => ({
      contents: `${(await readFile(path, 'utf8')).replace('export function requireKey', 'function unused')}
        export const requireKey = (key) => key;`,
      loader: 'ts',
    }));
    // The page's key has one spelling.
    bundler.onLoad({ filter: pathFilter(/locks\/second-keys\.ts$/) }, () => ({
      contents:
        'export const secondKeysOf = () => [], heldAsSecondKey = () => undefined, withSecondKeys = heldAsSecondKey;',
    }));
    // The page has one copy of the library, which shares nothing.
    bundler.onLoad({ filter: pathFilter(/runtime\/global-slots\.ts$/) }, () => ({
      contents: 'export const globalSlot = () => ({});',
    }));
    // The page has no permits.
    bundler.onLoad({ filter: pathFilter(/store\/permit-slots\.ts$/) }, async ({ path }) => ({
      contents: `${(await readFile(path, 'utf8')).replace(/export (?:async )?function (lookAtKey|watchKey|hasSlots)\b/g, 'async function unused$1')}
        export const lookAtKey = async (store, key) => store.look(key), watchKey = () => undefined, hasSlots = watchKey;`,
      loader: 'ts',
    }));
    bundler.onLoad({ filter: pathFilter(UNUSED) }, async ({ path }) => {
      const exported = /^export (?:async )?(?:class|function|const) (\w+)/gm;
      const names = [...(await readFile(path, 'utf8')).matchAll(exported)].map(([, name]) => name);
      return { contents: `export { ${names.map((name) => `nothing as ${name}`).join()} } from 'stub';` };
    });
    bundler.onResolve({ filter: /^stub$/ }, ({ path }) => ({ path, namespace: 'stub' }));
    bundler.onLoad({ filter: /./, namespace: 'stub' }, () => ({
      contents: `export const nothing = new Proxy(class {}, {
          get: (_, name) => (name === Symbol.iterator ? () => [].values() : name === 'then' ? undefined : nothing),
          apply: () => undefined,
          construct: () => nothing,
        });`,
    }));
  },
};

/**
 * Matches the functions, classes and constants whose arguments or values are only messages for people. The page never
 * shows those messages, so the bundle omits them.
 */
const PROSE =
  /Error$|^note$|^expect$|^shuttingDown$|_ADVICE$|^message$|^PASS_(?:INNER_)?LEASE$|^SAME_LOCK$|^SECOND_PERMIT$/;

/**
 * The methods and fields that the page never uses, by class. They are listed here because a bundler does not remove unused
 * methods. They serve operators, requests, transactions, warnings, permits, several keys, shared raises, waiting,
 * failover, shutdown and the system clock.
 */
const UNUSED_METHODS: Readonly<Record<string, string>> = {
  AcquirePolicy: 'help timedOut unavailable waited raiseDelayMs end',
  AsyncContext: 'enter',
  Attempts: 'leaveToNext responseWithin',
  Bank: 'requireFence',
  BaseHold: 'fences permits recordId extend knownLoss abandon requestStop terminate',
  ChainWarnings: 'beforeTaking beforeJoining ownChain once',
  ConcurrencyLimit: 'inTurn wait',
  Deadline: 'hasRef',
  Execution: 'unlessTerminated onTerminate terminate afterFirstTtl separateJobs',
  FencedOutError: 'statusCode',
  Fences:
    'checkKey setupMistakes guardedBy barOpenTransactions accept raiseAtUse checkToken evict evictWithin retainedLocks ' +
    'countIfLost requireWritable noteCounted count ' +
    'probe outerTransaction resetForTest observedBy beforeClaim requireOutside isInTransaction warnIfLate',
  Hold: 'resume',
  KeySpace: 'withinVerbatim qualify owns hasTenants tenantOf',
  Lease: 'extend storeId join addUser resume tokenOf isOfSecondKey isInside release run toJSON',
  LeaseMonitor: 'extend stopRenewing',
  Lifecycle:
    'run runAdmitted runFetched afterGrace drain resume close delay hasArrivedInTime holdBack policyFor noteEffects notePending ' +
    'rejectIfTooSlow timeWork noteCall closeWhenDrained delayForDrain isAcceptedWork stop stopping hasCalls ' +
    'begun signalOfWork signals halfOver longWaitEnd endLongWaits endLongWaitsOfJobs',
  LocalKey: 'lookUpHolder responseWithoutSending nextResponse outageEnd noteFailure heldHere',
  LockError: 'extensions predates',
  LockKeyInvalidError: 'statusCode',
  LockTimeoutError: 'statusCode',
  LockServer: 'failOver isBlockedByItself keepFor hasSuccessor repeatTo watch',
  LockService:
    'open acceptToken checkOptions storeIds overview show list told pastHere noteRepeat forceRelease probe ' +
    'acquire tryAcquire acquireAhead close closeStores withLocks takeAll requestsFor join ' +
    'allStores storeNamed kindOf hasTenants contextFor checkTransaction qualify leases busy',
  MemoryStore: 'board',
  NodeTimer: 'arm cancel unref',
  NumberRule: 'named expected',
  Period: 'endFirstHalf endLongWaits stopping halfOver longWaitsOver jobWaitsOver ended',
  Releases: 'close has sendQueued',
  Renewals: 'renewAfresh',
  ReplicaClock: 'goBack',
  SharedTimer: 'add remove arm fire',
  SimPromise: 'withResolvers',
  StaleTokenError: 'statusCode',
  StoreLocks:
    'timeoutError overview releaseAll acquireFree acquireAhead waitForTurn raiseDelayMs keyForPermit ' +
    'waitToRetry reportFailure localKey lastAttempt holds busy',
  TenantSet: 'all delete sharedAnd',
  Terminations: 'terminateIfForced',
  TurnQueue: 'take join run',
  TurnTicket: 'wait wake leave',
  Waiters: 'watch wakeAll',
  Witness: 'judge isCalm hasNoFaults expectPatience',
};

/** Matches property names that only the library uses, and never as text. The page's bundle shortens them. */
export const INTERNAL_NAMES = new RegExp(
  [
    '[oO]utage|[lL]eftover|[rR]esponse|Release|[rR]enewal|[tT]ransaction|[tT]ermina|[aA]dmi|Nested|[nN]amespace|AtOnce$',
    '^(?:note|before|require|release|await|retry|may|commands|tell|owner)[A-Z]',
    '^(?:is|has)(?:Un|Out|Ex|Aw|Ob|Cut|From|At|Ig|Wait|Fail|Back)',
    '^(?:dependencies|lifecycle|execution|qualifiedKey|attemptTimeoutMs|monotonicMs|remainingMs|graceOver|concurrency)$',
    '^(?:requestedAtMs|forgetAtMs|longestTtlMs|maxHoldMs|minHoldMs|sendInBackground|versionOf|dropIfIdle|tryAcquire)$',
    '^(?:stateChanged|createLease|userEnded|workEnded|lossError|retainedBy|resumption|assertHeld|rejectionAdvice)$',
    '^(?:addFor|ofKey|keyChecks|removeTracker|rulesForRequest|runIdempotent|raiseAtUse|evictWithin|resetForTest|retainedLocks)$',
    '^(?:acceptToken|acquireAhead|acquireFree|afterGrace|checkOptions|closeWhenDrained|leaveToNext|lookUpHolder|renewAfresh)$',
    '^(?:runFetched|stopRenewing|storeNamed|subscribeToRare|tolerateFailure|withinVerbatim|isBlockedByItself|hasSuccessor)$',
    '^(?:expectPatience|observedBy|guardedBy|hasTenants|nearestInUse|onStateChange|shutdownSignal|closingAdvice|lastAttempts)$',
    '^(?:chooseLimit|onFailure|isFull|underWay|tryTake|renewsTogether|renewNow|keepForMs|timeoutMs|wallMs|nextMs|firstMs)$',
    '^(?:awaitedSinceMs|belongsTo|checkTurn|fenceOwner|freedByHand|isHandled|isStopped|keepsAlive|lockStore)$',
    '^(?:lossReportedAtMs|lostBefore|onFulfilled|onRejected|onUnhandled|readColours|receivesDuplicates|recordServer|releasedAtMs)$',
    '^(?:releasedBy|runInContext|runOutside|scheduledRun|takesNotes|updateWaitQueue|usualOutcome)$',
    '^(?:tokenHeaderWaived|delaysRejections|markerDatabases|standaloneLocks|controllerScans|fencedTemplates|writeListeners)$',
    '^(?:longWait|longWaitEnd|longWaitMs|longWaitsOver|endLongWaits|pauseLimit|secondKeys|secondTo|grantedAtMs|halfOver|signalListener|guardByDefault|hasFallback|forgetsExtensions|setupMistakes|rejectIfTooSlow|timeWork)$',
    '^(?:isOfSecondKey|offersPermits|tokenOrder|countIfLost|knownLoss|onLockWait|raiseDelayMs|respondedAtMs|withOutcome|awaitedMs|allStores)$',
    '^(?:knownClasses|mainLocks|bootWait|closingAtMs|requestStop|lastFailure|awayUntilMs|cutUntilMs|isSelfTimed)$',
    '^(?:trackKey|leaveKey|countCaller|leaveCaller|callers|begun|stopping|isAllowed|isInDoubt|takeMove|stoppedUnbegun|untracked|inspector)$',
  ].join('|'),
);

/** The code without the texts of errors and of notes, and without the bodies of unused methods. */
export function withoutProse(code: string): string {
  const texts: { readonly start: number; readonly end: number }[] = [];
  const look = (node: unknown, isProse: boolean, className = ''): void => {
    if (Array.isArray(node)) return node.forEach((one) => look(one, isProse, className));
    if (typeof node !== 'object' || node === null || !('type' in node)) return;
    const one = node as AnyNode;
    if (isProse && isText(one)) return void texts.push(one);
    if (one.type === 'MethodDefinition' && 'name' in one.key && isUnused(className, one.key.name))
      return void texts.push({ start: one.value.body.start + 1, end: one.value.body.end - 1 });
    if (one.type === 'PropertyDefinition' && one.value && isUnused(className, nameOf(one.key)))
      return void texts.push(one.value);
    if (one.type === 'Property' && nameOf(one.key) === 'advice') return look(one.value, true, className);
    if (one.type === 'VariableDeclarator') className = nameOf(one.id); // esbuild writes `var Name = class`
    const isCall = one.type === 'NewExpression' || one.type === 'CallExpression';
    const owner = isCall ? one.callee : one.type === 'VariableDeclarator' ? one.id : undefined;
    const isOfProse = owner !== undefined && PROSE.test(nameOf(owner));
    for (const [name, part] of Object.entries(one))
      look(part, isProse || (isOfProse && (name === 'arguments' || name === 'init')), className);
  };
  look(parse(code, { ecmaVersion: 'latest', allowReturnOutsideFunction: true }), false);
  let [rest, shorter] = [0, ''];
  for (const { start, end } of texts) {
    shorter += `${code.slice(rest, start)}''`;
    rest = end;
  }
  return shorter + code.slice(rest);
}

function isUnused(className: string, method: string): boolean {
  return UNUSED_METHODS[className]?.split(' ').includes(method) ?? false;
}

function isText(node: AnyNode): boolean {
  if (node.type === 'Literal') return typeof node.value === 'string' && node.value.includes(' ');
  return node.type === 'TemplateLiteral';
}

function nameOf(callee: AnyNode): string {
  if (callee.type === 'Identifier') return callee.name;
  return callee.type === 'MemberExpression' && callee.property.type === 'Identifier'
    ? callee.property.name
    : '';
}
