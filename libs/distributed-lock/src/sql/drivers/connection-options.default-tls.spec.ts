import { withDefaultTlsMode } from './connection-options.js';

describe('the default TLS mode of a MySQL URL', () => {
  it.each(['', '?socket_timeout=5', '?socketTimeout=5&connection_limit=3'])(
    'is PREFERRED for "%s"',
    (query) => {
      expect(withDefaultTlsMode(`mysql://db/shop${query}`)).toContain('ssl-mode=PREFERRED');
    },
  );

  it.each([
    'socket=/run/my.sock',
    'socketPath=/run/my.sock',
    'unix_socket=/run/my.sock',
    'ssl-mode=DISABLED',
  ])('is not added to %s', (query) => {
    expect(withDefaultTlsMode(`mysql://db/shop?${query}`)).not.toContain('PREFERRED');
  });
});
