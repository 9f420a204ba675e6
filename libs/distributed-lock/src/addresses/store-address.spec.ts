import { LockConfigInvalidError } from '../core/index.js';
import { parseStoreAddress } from './store-address.js';
import { withoutPassword } from './url-text.js';

describe('the address of a store', () => {
  it.each([
    ['sqlite:a/b.db', { kind: 'sqlite', file: 'a/b.db' }],
    ['sqlite:///a/b.db', { kind: 'sqlite', file: '/a/b.db' }],
    ['sqlite:/a/b.db', { kind: 'sqlite', file: '/a/b.db' }],
    ['redis://127.0.0.1:6379', { kind: 'redis', place: { url: 'redis://127.0.0.1:6379' } }],
    ['rediss://127.0.0.1:6379/2', { kind: 'redis', place: { url: 'rediss://127.0.0.1:6379/2' } }],
    [
      'redis+sentinel://:pw@a:1,b,[::1]:3/billing',
      {
        kind: 'redis',
        place: {
          sentinels: [
            { host: 'a', port: 1 },
            { host: 'b', port: 26379 },
            { host: '::1', port: 3 },
          ],
          name: 'billing',
          access: { password: 'pw' },
        },
      },
    ],
    [
      'redis+cluster:redis://a:1,redis://b',
      {
        kind: 'redis',
        place: {
          cluster: [
            { host: 'a', port: 1 },
            { host: 'b', port: 6379 },
          ],
          access: {},
        },
      },
    ],
    [
      'redis+cluster:rediss://u:p%40w@a:1',
      {
        kind: 'redis',
        place: { cluster: [{ host: 'a', port: 1 }], access: { username: 'u', password: 'p@w', tls: {} } },
      },
    ],
    [
      'redlock:redis://a:1,redis://b:2,redis://c:3',
      { kind: 'redlock', urls: ['redis://a:1', 'redis://b:2', 'redis://c:3'] },
    ],
    ['postgres://u:p@h:5/db', { kind: 'postgres', url: 'postgres://u:p@h:5/db', sessionLocks: false }],
    [
      'postgres://u@h/db?schema=billing&sslmode=require',
      { kind: 'postgres', url: 'postgres://u@h/db?sslmode=require', schema: 'billing', sessionLocks: false },
    ],
    ['postgresql://u@h/db', { kind: 'postgres', url: 'postgres://u@h/db', sessionLocks: false }],
    ['postgres+advisory://u@h:5/db', { kind: 'postgres', url: 'postgres://u@h:5/db', sessionLocks: true }],
    ['mysql://u:p@h:5/db', { kind: 'mysql', url: 'mysql://u:p@h:5/db', sessionLocks: false }],
    [
      'postgres://u:50%#/@h/db',
      { kind: 'postgres', url: 'postgres://u:50%25%23%2F@h/db', sessionLocks: false },
    ],
    ['mysql://u:p@h/db@primary', { kind: 'mysql', url: 'mysql://u:p@h/db@primary', sessionLocks: false }],
    ['mariadb://u@h/db', { kind: 'mysql', url: 'mysql://u@h/db', sessionLocks: false }],
    ['mysql+getlock://u@h:5/db', { kind: 'mysql', url: 'mysql://u@h:5/db', sessionLocks: true }],
    ['etcd://h', { kind: 'etcd', hosts: ['http://h:2379'] }],
    ['etcd:http://a:1,http://b:2', { kind: 'etcd', hosts: ['http://a:1', 'http://b:2'] }],
    [
      'etcd:https://u:50%@[::1]:1',
      { kind: 'etcd', hosts: ['https://[::1]:1'], login: { username: 'u', password: '50%' } },
    ],
    ['consul://h', { kind: 'consul', url: 'http://h:8500' }],
    ['consul:https://:t0ken@h:1', { kind: 'consul', url: 'https://h:1', token: 't0ken' }],
    ['zookeeper:a:1,b', { kind: 'zookeeper', hosts: ['a:1', 'b:2181'] }],
    [
      'zookeeper://u:p@a:1,u:p@[::1]:2',
      { kind: 'zookeeper', hosts: ['a:1', '[::1]:2'], login: { username: 'u', password: 'p' } },
    ],
    [' "valkeys://h:1/2"\n', { place: { url: 'rediss://h:1/2' } }],
    ['redis://u:12#5%/?@h', { place: { url: 'redis://u:12%235%25%2F%3F@h' } }],
    ['redis://h:1?password=a@b', { place: { url: 'redis://h:1?password=a@b' } }],
    ['unix://:p@/run/r.sock?db=2', { place: { url: 'redis://:p@localhost/?db=2&path=%2Frun%2Fr.sock' } }],
    [
      'h:6380,password=a+b=,ssl=True,abortConnect=False',
      { place: { url: 'redis://:a%2Bb%3D@h:6380/?ssl=True' } },
    ],
    [
      'rediss+sentinel://:p@a/main/2?sentinel_password=s',
      {
        place: {
          name: 'main',
          access: { password: 'p', sentinelPassword: 's', db: 2, tls: {}, sentinelTls: {} },
        },
      },
    ],
    ['etcd:http://a:1/,http://b:2/', { hosts: ['http://a:1', 'http://b:2'] }],
    [
      'zookeeper:a,b/apps/billing?ssl=true',
      { hosts: ['a:2181', 'b:2181'], chroot: '/apps/billing', tls: {} },
    ],
  ])('is parsed: %s', (store, choice) => {
    expect(parseStoreAddress(store)).toMatchObject(choice);
  });

  it.each([
    ['host=h user=app password=s3cret', 'store "…" is not a store'],
    ['{"password":"s3cret"}', 'store "…" is not a store'],
    ['redlock:redis://a,redis://b,redis://c?ssl=true', 'TLS parameters on only some servers'],
    ['etcd://h?sslrootcert=missing.pem', 'The TLS ca file in the store URL cannot be read (ENOENT)'],
    ['mysql2://u:s3cret@h/db', 'store "mysql2:…" is not a store'],
    ['memory', 'store "memory" is not a store. Write memory:.'],
    ['', 'store "" is not a store'],
    ['sqlite:', 'names no file'],
    ['sqlite::memory:', 'where a second connection cannot see it. Write sqlite:PATH, or memory:'],
    ['redis://', 'names no server'],
    ['redis:6379', 'names no server'],
    ['redlock:redis://a:1,', 'names no server'],
    ['postgres+advisory:', 'names no server'],
    ['redis://h:99999', 'names no server'],
    ['redis://h/cache', 'names a database that is not a number'],
    ['postgres://', 'names no server'],
    ['redlock:http://a:1,redis://b:1,redis://c:1', 'names no server. Write redlock:redis://a:port,'],
    ['redis+sentinel://a:1,b:2', 'the name by which the sentinels know the master. Write redis'],
    ['redis+sentinel:///billing', 'has no list of servers that can be read. Write redis+sentinel://h'],
    ['redis+cluster:', 'has no list of servers that can be read. Write redis+cluster:redis://'],
    ['redis+cluster:http://a', 'has no list of servers that can be read. Write redis+cluster:redis://'],
    ['redis+cluster:redis://a/2', 'has no list of servers that can be read. Write redis+cluster:'],
    ['mysql://', 'names no server. Write mysql://user:password@host:port/database'],
    ['mysql+getlock:h', 'names no server. Write mysql+getlock://user:password@host:port/'],
    ['etcd:', 'store "etcd:…" has no list of servers that can be read. Write etcd:http://host:port,'],
    ['etcd:ftp://a:1', 'has no list of servers that can be read. Write etcd:http://host:port,'],
    ['consul:http://', 'has no list of servers that can be read. Write consul:http://host:port'],
    ['consul:a:1,b:1', 'names several agents, and needs one. Write consul:http://host:port'],
    ['zookeeper:a:1,,b:1', 'has no list of servers that can be read. Write zookeeper:host:port,'],
    ['zookeeper:a:99999', 'has no list of servers that can be read. Write zookeeper:host:port,'],
    ['zookeeper:u:secret@h:x', 'store "zookeeper:…" has no list of servers'],
    ['redlock:redis://u:secret@h:1,x', 'store "…" names no server'],
  ])('is rejected with a one-line error that names the fix: %s', (text, message) => {
    const parse = (): unknown => parseStoreAddress(text);
    expect(parse).toThrow(LockConfigInvalidError);
    expect(parse).toThrow(message);
    expect(parse).toThrow(/^[^\n]+$/);
  });

  it.each([
    ['postgres://u:s3:cr@h:5/db?x=1', 'postgres://u:***@h:5/db?x=1'],
    ['postgres://u:s3/cr@h:5/db', 'postgres://u:***@h:5/db'],
    ['mysql+getlock://u:s3@cr@h/db', 'mysql+getlock://u:***@h/db'],
    ['redis://:s3cr@h:5', 'redis://:***@h:5'],
    ['postgres://u@h:5/db', 'postgres://u@h:5/db'],
    ['postgres://h/db?user=u&password=s3cr&x=1', 'postgres://h/db?user=u&password=***&x=1'],
    ['etcd:http://u:s3cr@a:1,http://u:s3cr@b:2', 'etcd:http://u:***@b:2'],
    ['redlock:redis://a:1,redis://:s3cr@b:2', 'redlock:redis://a:***@b:2'],
    ['zookeeper:u:s3cr@a:1', 'zookeeper:u:***@a:1'],
    ['redis+sentinel://:s3,cr@a:1,b:2/name', 'redis+sentinel://:***@a:1,b:2/name'],
    ['rediss://s3cr@h', 'rediss://***@h'],
    ['redis://h:1?password=s3@cr', 'redis://***'],
    ['mysql://h/db?ssl={"passphrase":"s3cr"}', 'mysql://h/db?ssl=***'],
    ['h:6380,password=s3cr,ssl=True', '***'],
  ])('shows no password: %s', (text, shown) => {
    expect(withoutPassword(text)).toBe(shown);
  });
});
