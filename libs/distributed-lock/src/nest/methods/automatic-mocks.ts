// Tells an automatic mock from a `LockService`, for app-services.ts. Suites, Automock and `useMocker()` mock each
// injected property, also the hidden one of our decorators. Such a mock would never call the decorated method.

interface Injected {
  readonly self?: unknown;
  readonly withLock?: { getMockImplementation?(): unknown };
  readonly acceptToken?: { getMockImplementation?(): unknown };
}

/**
 * False for a real service, and for a mock that the test has prepared to stand in for one.
 *
 * @param injected the mock, or its member `self`
 */
export function isAutomaticMock(injected: object): boolean {
  if ((injected as Injected).self === injected) return false;
  const { self, withLock, acceptToken } = injected as Injected;
  if (!withLock && !acceptToken) return true;
  // A mocker makes a function of every member, even of `self`.
  if (typeof injected !== 'function' && typeof self !== 'function') return false;
  return [withLock, acceptToken].every((method) => method?.getMockImplementation?.() === undefined);
}
