// test/nest/idempotent/origins.spec.ts has the origins of real requests.
import { CallOrigin } from './call-origin.js';

it.each([
  ['is shared by users under a business key', true, undefined],
  ["does not confirm another user's call with equal arguments", false, 'user'],
])('an empty result %s', (_, hasBusinessKey, difference) => {
  const first = new CallOrigin({ user: 'ann' }, hasBusinessKey);
  first.noteEmptyResult();
  expect(new CallOrigin({ user: 'bob' }, hasBusinessKey).differenceTo(first.saved)).toBe(difference);
});
