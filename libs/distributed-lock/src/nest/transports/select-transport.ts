// Selects the `Transport` for an execution context. The exception filters and call-identity.ts call it.

import type { ArgumentsHost } from '@nestjs/common';

import { graphQl } from './graphql.js';
import { grpc, metadataIn } from './grpc.js';
import { http } from './http.js';
import { messages } from './messages.js';
import type { Transport } from './transport.js';
import { webSocket } from './websocket.js';

const BY_CONTEXT_TYPE: Readonly<Record<string, Transport>> = {
  http,
  graphql: graphQl,
  ws: webSocket,
  rpc: messages,
};

/** Undefined for a context type of another library. */
export function transportOf(host: ArgumentsHost): Transport | undefined {
  const type = host.getType();
  const metadata = type === 'rpc' ? metadataIn(host.getArgs()) : undefined;
  return metadata ? grpc(metadata) : BY_CONTEXT_TYPE[type];
}
