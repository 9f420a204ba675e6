// With real login packages and no option, a result reaches only its own user and organisation.
import { Replica } from '../../compatibility/releases.js';
import type { Commands } from './logins-process.js';

const PASSWORD = 'a long password';

/** A client that keeps its cookies. */
class Client {
  readonly #cookies = new Map<string, string>();

  constructor(private readonly url: string) {}

  /** The body of a success, or else the status. */
  async post(path: string, body = {}): Promise<string | number> {
    const cookie = [...this.#cookies.values()].join('; ');
    const headers = { cookie, 'content-type': 'application/json', origin: 'http://127.0.0.1' };
    const response = await fetch(`${this.url}/${path}`, {
      method: 'POST',
      headers,
      body: JSON.stringify(body),
    });
    for (const line of response.headers.getSetCookie())
      this.#cookies.set(line.split('=')[0]!, line.split(';')[0]!);
    const text = await response.text();
    return response.ok ? text : response.status;
  }
}

let replica: Replica<Commands>;
beforeAll(() => (replica = new Replica('present', 'test/nest/idempotent/logins-process.ts')));
afterAll(() => replica.kill());

async function start(login: Parameters<Commands['start']>[0]) {
  const url = await replica.do('start', login);
  return async (name: string) => {
    const client = new Client(url);
    const account = { name, email: `${name}@example.com`, password: PASSWORD };
    if (login === 'Better Auth') await new Client(url).post('api/auth/sign-up/email', account);
    const path = login === 'Better Auth' ? 'api/auth/sign-in/email' : `login?username=${name}&password=p`;
    expect(await client.post(path, account)).toEqual(expect.any(String));
    return client;
  };
}

describe.each(['express-session', 'Passport', 'Better Auth'] as const)('behind %s', (login) => {
  let ann: Client;
  let annAgain: Client;
  let bob: Client;
  beforeAll(async () => {
    const logIn = await start(login);
    [ann, annAgain, bob] = [await logIn('ann'), await logIn('ann'), await logIn('bob')];
  });

  it('refuses a second equal amount', async () => {
    expect([await ann.post('top-up/w'), await ann.post('top-up/w')]).toEqual([expect.any(String), 422]);
  });

  it("replays a business key's result to its user in a new session, and refuses another user", async () => {
    const first = await ann.post('statement/january');
    const later = [await annAgain.post('statement/january'), await bob.post('statement/january')];
    expect([typeof first, later]).toEqual(['string', [first, 422]]);
  });

  it('replays equal arguments to their user, and not to another', async () => {
    const first = await ann.post('subscribe/pro');
    expect([typeof first, await ann.post('subscribe/pro')]).toEqual(['string', first]);
    expect(await bob.post('subscribe/pro')).not.toBe(first);
  });
});

it("withholds the result of a user's first organisation in Better Auth from the second", async () => {
  const ann = await (await start('Better Auth'))('ann');
  const results = [];
  for (const slug of ['north', 'south']) await ann.post('api/auth/organization/create', { name: slug, slug });
  for (const organizationSlug of ['north', 'south', 'north']) {
    await ann.post('api/auth/organization/set-active', { organizationSlug });
    results.push(await ann.post('subscribe/pro'));
  }
  expect(results).toEqual(['1', 422, '1']);
});
