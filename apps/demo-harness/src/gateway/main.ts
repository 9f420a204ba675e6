import { exitWithParent, ownSettings, sendToParent } from '../processes/child-side.js';
import type { Timeouts } from './charge.js';
import { GatewayServer, type GatewayBehaviour } from './gateway-server.js';
import { Ledger } from './ledger.js';

/** The settings that the gateway process receives at startup. */
export interface GatewaySettings extends GatewayBehaviour {
  readonly ledgerFile: string;
}

/** What it says once it listens, when it lets a request time out, or when it ends over an error. */
export type FromGateway =
  | { readonly kind: 'listening'; readonly address: string }
  | { readonly kind: 'timeout'; readonly when: keyof Timeouts }
  | { readonly kind: 'unhandled'; readonly message: string };

const send = (message: FromGateway): Promise<void> => sendToParent(message);

exitWithParent((error) => send({ kind: 'unhandled', message: String(error) }));
const { ledgerFile, ...behaviour } = ownSettings<GatewaySettings>();
const gateway = new GatewayServer(
  new Ledger(ledgerFile),
  behaviour,
  (when) => void send({ kind: 'timeout', when }),
);
await send({ kind: 'listening', address: await gateway.listen() });
