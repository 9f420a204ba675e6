import { WARNING_GROUPS, WARNINGS } from './catalogue.js';

describe('the warning catalogue', () => {
  it('has each code once', () => {
    expect(Object.values(WARNING_GROUPS).flatMap((entries) => Object.keys(entries))).toEqual(
      Object.keys(WARNINGS),
    );
  });

  it.each(['SESSION_IDLE', 'SESSION_TERMINATED'] as const)(
    'names the session in %s only if its id is known',
    (code) => {
      const textFor = (pid: number) => WARNINGS[code].message({ pid, key: 'a', token: 1, idleLimitMs: 1 });
      expect(textFor(42)).toContain('session 42');
      expect(textFor(0)).toMatch(/ a (database )?session[,:]/);
    },
  );
});
