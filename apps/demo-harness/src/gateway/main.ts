import { exitWithParent, ownSettings, sendToParent } from '../processes/child-side.js';
import { GatewayServer } from './gateway-server.js';
import { Ledger } from './ledger.js';

/** The settings that the gateway process receives at startup. */
export interface GatewaySettings {
  readonly ledgerFile: string;
  readonly dropResponsesOf: readonly string[];
  /** How long it thinks before it charges. Default 0. */
  readonly takesMs?: number;
}

/** What it says once it listens, or when it ends over an error. */
export type FromGateway =
  | { readonly kind: 'listening'; readonly address: string }
  | { readonly kind: 'unhandled'; readonly message: string };

const send = (message: FromGateway): Promise<void> => sendToParent(message);

exitWithParent((error) => send({ kind: 'unhandled', message: String(error) }));
const { ledgerFile, dropResponsesOf, takesMs } = ownSettings<GatewaySettings>();
const gateway = new GatewayServer(new Ledger(ledgerFile), dropResponsesOf, takesMs);
await send({ kind: 'listening', address: await gateway.listen() });
