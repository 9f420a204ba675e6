// Sends a script together with WAIT, for `minReplicas`. `ScriptRunner` calls it.

import { messageOf, type RedisClient, type RedisConnection, type ScriptAndWait } from './connection.js';

/** A script's reply, and how many replicas have acknowledged its writes. */
export interface ConfirmedReply {
  readonly reply: unknown;
  readonly replicas: number;
}

const MAX_REDIRECTIONS = 8;
/** The node has not run the script. */
const REDIRECTED = /^(?:MOVED|ASK|TRYAGAIN|CLUSTERDOWN) /;
const KEYS_AS_SENT = 'return KEYS';

/**
 * Both commands go into one pipeline, because WAIT covers only the writes of its own connection, and is not allowed
 * inside a script.
 *
 * On a cluster, that is a pipeline of one node. After a redirection, a pipeline of the whole cluster fails, or resends
 * the script without its WAIT.
 */
export async function sendConfirmed(
  { pipelineOnNode }: RedisConnection,
  client: RedisClient,
  request: ScriptAndWait,
): Promise<ConfirmedReply> {
  if (!pipelineOnNode) return confirmedBy(await client.pipeline?.(commandsOf(request)).exec());
  let asked: Parameters<typeof pipelineOnNode>[1];
  for (let redirections = 0; ; redirections += 1) {
    let failure: unknown = new Error('The cluster client is not connected to the node of this lock.');
    try {
      const pipeline = await pipelineOnNode(request, asked);
      if (pipeline) return confirmedBy(await pipeline.exec());
    } catch (error) {
      if (!REDIRECTED.test(messageOf(error))) throw error;
      failure = error;
    }
    if (redirections === MAX_REDIRECTIONS) throw failure;
    // The client follows the redirection of this harmless script itself, and so learns where the keys are.
    const keys = (await client.eval(KEYS_AS_SENT, request.keys.length, ...request.keys)) as string[];
    const [, address] = /^ASK \d+ (\S+)/.exec(messageOf(failure)) ?? [];
    asked = address === undefined ? undefined : { address, keys };
  }
}

export function commandsOf({ command, text, keys, args, minReplicas, waitMs }: ScriptAndWait): unknown[][] {
  return [
    [command, text, keys.length, ...keys, ...args],
    ['wait', minReplicas, waitMs],
  ];
}

function confirmedBy(responses: [Error | null, unknown][] | null | undefined): ConfirmedReply {
  const [scripted, waited] = responses?.slice(-2) ?? []; // ASKING may come first
  if (!scripted || !waited) throw new Error('Redis did not respond to both commands of a pipeline.');
  if (scripted[0]) throw scripted[0];
  if (waited[0]) throw waited[0];
  return { reply: scripted[1], replicas: Number(waited[1]) };
}
