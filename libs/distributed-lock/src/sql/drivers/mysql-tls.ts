// Implements `ssl-mode=PREFERRED`, which the MySQL drivers lack, for `openMysql()`.

import type { SqlPool } from '../connections/connection.js';
import { driverCode } from '../connections/transient.js';

const NOT_OFFERED = 'HANDSHAKE_NO_SSL_SUPPORT';
const HANDSHAKE_FAILED = 'HANDSHAKE_SSL_ERROR';

/** The running try for each server. It resolves with true if the server has said that it offers no TLS. */
const probes = new Map<unknown, Promise<boolean>>();

/**
 * Opens a pool with TLS. Undefined if the caller must connect without it.
 *
 * A try on a server without TLS breaks off the handshake, and the server blocks a host after `max_connect_errors`
 * of those in a row. So pools that open together share that answer. They share no other failure, which may be transient.
 */
export async function tryOpenWithTls(
  { stream, host, port, socketPath }: Readonly<Record<string, unknown>>,
  open: () => Promise<SqlPool>,
): Promise<SqlPool | undefined> {
  // A tunnel may lead to any server, whatever the address says.
  const server = stream ? Symbol('tunnel') : JSON.stringify([host, port, socketPath]);
  const running = probes.get(server);
  if (running && (await running)) return undefined;
  const opening = open();
  if (!running) {
    const probe = opening.then(
      () => false,
      (error: unknown) => driverCode(error) === NOT_OFFERED,
    );
    probes.set(
      server,
      probe.finally(() => probes.delete(server)),
    );
  }
  try {
    return await opening;
  } catch (error) {
    if ([NOT_OFFERED, HANDSHAKE_FAILED].includes(driverCode(error))) return undefined;
    throw error;
  }
}
