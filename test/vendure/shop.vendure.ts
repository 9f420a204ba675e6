import { fork, type ChildProcess } from 'node:child_process';

import { freePort } from '../support/servers/free-port.js';
import { startPostgres, startRedis, type TestServer } from '../support/servers/index.js';
import { installVendure } from './install.js';

const PRICE = 100;
const STOCK = 1_000;
const ORDER = '... on Order { id state totalQuantity subTotal lines { id } } ... on ErrorResult { message }';

interface Replica {
  readonly child: ChildProcess;
  readonly port: number;
}

/** A client with a session of its own. It retries a request that did not start. */
function client(api: 'shop' | 'admin') {
  let token: string | null = null;
  return async ({ port }: Replica, query: string) => {
    for (let attempt = 1; ; attempt += 1) {
      const response = await fetch(`http://127.0.0.1:${port}/${api}-api`, {
        method: 'POST',
        headers: { 'content-type': 'application/json', ...(token && { authorization: `Bearer ${token}` }) },
        body: JSON.stringify({ query }),
      });
      token = response.headers.get('vendure-auth-token') ?? token;
      const { data, errors } = JSON.parse(await response.text());
      const result = data?.[Object.keys(data)[0]!];
      if (!errors && !result?.message) return result;
      const text = JSON.stringify(errors ?? result);
      if (attempt === 10 || !text.includes('not-started')) throw new Error(text);
    }
  };
}
type Client = ReturnType<typeof client>;

const message = ({ child }: Replica, wanted: string) =>
  new Promise((resolve, reject) => {
    child.on('message', (got) => void (got === wanted && resolve(got)));
    child.once('exit', (code) => reject(new Error(`Vendure exited with ${code}`)));
  });

describe('Vendure with the documented plugin', () => {
  const admin = client('admin');
  const children: ChildProcess[] = [];
  const events: unknown[] = [];
  let servers: TestServer[] = [];
  let folder: string;
  let a: Replica;
  let b: Replica;
  let variant: string;
  let lastId = 0;

  async function startReplica(settings = {}): Promise<Replica> {
    const port = await freePort();
    const [DATABASE_URL, LOCK_STORE] = servers.map(({ url }) => url);
    const env = {
      ...process.env,
      VENDURE_DISABLE_TELEMETRY: 'true',
      PORT: `${port}`,
      DATABASE_URL,
      LOCK_STORE,
      LOCK_NAMESPACE: 'shop-dev',
      ...settings,
    };
    const child = fork('replica.cjs', { cwd: folder, env, execArgv: [] });
    children.push(child.on('message', (event) => events.push(event)));
    await message({ child, port }, 'ready');
    return { child, port };
  }

  beforeAll(async () => {
    folder = installVendure();
    servers = [await startPostgres(), await startRedis()];
    a = await startReplica({ POPULATE: 'true' });
    b = await startReplica();
    await admin(a, 'mutation { login(username: "superadmin", password: "superadmin") { __typename } }');
  }, 900_000);
  beforeEach(async () => {
    events.length = 0;
    const name = `languageCode: en, name: "p${++lastId}"`;
    const product = await admin(
      a,
      `mutation { createProduct(input: { translations: [{ ${name}, slug: "p${lastId}", description: "" }] }) { id } }`,
    );
    const input = `productId: ${product.id}, sku: "p${lastId}", price: ${PRICE}, stockOnHand: ${STOCK}, trackInventory: TRUE`;
    [{ id: variant }] = await admin(
      a,
      `mutation { createProductVariants(input: [{ ${input}, translations: [{ ${name} }] }]) { id } }`,
    );
  });
  afterEach(() => expect(events).not.toContain('guard-violation'));
  afterAll(async () => {
    for (const child of children) child.kill('SIGKILL');
    for (const server of servers) await server.stop();
  });

  const mutate = (by: Client, on: Replica, call: string) => by(on, `mutation { ${call} { ${ORDER} } }`);
  const add = (shopper: Client, on: Replica) =>
    mutate(shopper, on, `addItemToOrder(productVariantId: ${variant}, quantity: 1)`);
  const pay = (shopper: Client, on: Replica) =>
    mutate(shopper, on, 'addPaymentToOrder(input: { method: "card", metadata: {} })');
  const cart = (shopper: Client) => shopper(a, '{ activeOrder { totalQuantity subTotal } }');
  const stock = async () =>
    (await admin(a, `{ productVariant(id: ${variant}) { stockLevels { stockOnHand stockAllocated } } }`))
      .stockLevels;

  async function readyToPay(on: Replica) {
    const shopper = client('shop');
    await add(shopper, on);
    await mutate(
      shopper,
      on,
      `setCustomerForOrder(input: { firstName: "A", lastName: "B", emailAddress: "${++lastId}@example.com" })`,
    );
    await mutate(shopper, on, 'setOrderShippingAddress(input: { streetLine1: "1", countryCode: "IT" })');
    await mutate(shopper, on, 'setOrderShippingMethod(shippingMethodId: [1])');
    await mutate(shopper, on, 'transitionOrderToState(state: "ArrangingPayment")');
    return shopper;
  }

  async function addConcurrently(replicas: Replica[]) {
    const shopper = client('shop');
    await add(shopper, a);
    await Promise.all(
      replicas.map(async (on) => {
        for (let i = 0; i < 10; i += 1) await add(shopper, on);
      }),
    );
    return cart(shopper);
  }

  /** Pauses replica A after `statement` of `request`, until `successor` is done. */
  async function whilePaused(
    statement: string,
    request: () => Promise<unknown>,
    successor: () => Promise<unknown>,
  ) {
    a.child.send(statement);
    await message(a, 'armed');
    const stale = request().then(
      () => 'confirmed',
      () => 'rejected',
    );
    await message(a, 'paused');
    await successor().finally(() => a.child.kill('SIGCONT'));
    expect(await stale).toBe('rejected');
    expect(events).toContain('session-terminated');
  }

  it('keeps every concurrent addition to a cart', async () => {
    expect(await addConcurrently([a, b, a, b])).toEqual({ totalQuantity: 41, subTotal: 41 * PRICE });
  });

  it('loses some of them without the plugin', async () => {
    const plain = await startReplica({ WITHOUT_LOCKS: 'true' });
    const { totalQuantity } = await addConcurrently([plain, plain, plain, plain]);
    console.log(`Without the plugin, the cart has ${totalQuantity} of 41 items.`);
    expect(totalQuantity).toBeLessThan(41);
  });

  it('checks out and fulfils concurrent orders for one variant', async () => {
    const replicas = [a, b, a, b];
    const shoppers = await Promise.all(replicas.map(readyToPay));
    const orders = await Promise.all(replicas.map((on, i) => pay(shoppers[i]!, on)));
    expect(await stock()).toEqual([{ stockOnHand: STOCK, stockAllocated: 4 }]);
    const handler =
      '{ code: "manual-fulfillment", arguments: [{ name: "method", value: "Post" }, { name: "trackingCode", value: "1" }] }';
    await Promise.all(
      replicas.map((on, i) => {
        const input = `{ lines: [{ orderLineId: ${orders[i].lines[0].id}, quantity: 1 }], handler: ${handler} }`;
        return admin(
          on,
          `mutation { addFulfillmentToOrder(input: ${input}) { ... on ErrorResult { message } } }`,
        );
      }),
    );
    expect(await stock()).toEqual([{ stockOnHand: STOCK - 4, stockAllocated: 0 }]);
  });

  it('deletes a draft', async () => {
    const { id } = await admin(a, 'mutation { createDraftOrder { id } }');
    await mutate(
      admin,
      b,
      `addItemToDraftOrder(orderId: ${id}, input: { productVariantId: ${variant}, quantity: 1 })`,
    );
    await admin(a, `mutation { deleteDraftOrder(orderId: ${id}) { message } }`);
    expect(await admin(b, `{ order(id: ${id}) { id } }`)).toBeNull();
  });

  it('keeps the cart right when a replica is paused while it adds an item', async () => {
    const shopper = client('shop');
    await add(shopper, a);
    await whilePaused(
      'UPDATE "order_line"',
      () => add(shopper, a),
      () => add(shopper, b).then(() => add(shopper, b)),
    );
    expect(await cart(shopper)).toEqual({ totalQuantity: 3, subTotal: 3 * PRICE });
  });

  it('keeps the stock right when a replica is paused while it allocates', async () => {
    const [first, second] = [await readyToPay(a), await readyToPay(b)];
    await whilePaused(
      'UPDATE "stock_level"',
      () => pay(first, a),
      () => pay(second, b),
    );
    expect(await stock()).toEqual([{ stockOnHand: STOCK, stockAllocated: 1 }]);
  });
});
