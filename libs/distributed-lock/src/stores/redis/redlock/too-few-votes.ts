// Builds the error for a vote without a majority. The Redlock store, `Acquisition` and `Membership` throw it.

import { messageOf } from '../server/index.js';
import type { RedlockNode } from './redlock-node.js';
import { majorityOf } from './poll.js';

/** A server's response. Undefined if it has not responded yet. */
export type Vote = { readonly kind: string; readonly cause?: unknown } | undefined;

/**
 * An error and not "busy", because the holder is unknown without a majority. It names every server with its reason.
 */
export function tooFewVotes(
  what: string,
  nodes: readonly RedlockNode[],
  vote: (node: RedlockNode) => Vote,
): Error {
  const needed = majorityOf(nodes.length);
  const reasons = nodes.map((node) => `${node.name}: ${reasonOf(vote(node))}`);
  return new Error(
    `${what}: ${needed} of ${nodes.length} Redis servers have to agree, and too few did (${reasons.join('; ')})`,
    { cause: nodes.map((node) => vote(node)?.cause).find((cause) => cause !== undefined) },
  );
}

function reasonOf(vote: Vote): string {
  if (vote === undefined) return 'no response';
  if (vote.kind === 'outside')
    return 'it has lost its data, and does not vote until it has been kept out for long enough';
  return vote.kind === 'no-response' ? messageOf(vote.cause) || String(vote.cause) : vote.kind;
}
