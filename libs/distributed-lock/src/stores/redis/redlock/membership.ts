// Decides which Redlock servers may vote, and readmits those that have lost their data. The Redlock store calls it
// before its first acquisition, and whenever a server reports that it is not a member.

import { jittered, LockConfigInvalidError, newOwnerId, systemClock } from '../../../core/index.js';
import { LONGEST_ACQUISITION_MS } from './acquisition.js';
import { majorityOf, poll } from './poll.js';
import { wrongSize, type LookResponse, type RedlockNode } from './redlock-node.js';
import { tooFewVotes, type Vote } from './too-few-votes.js';

type Member = Extract<LookResponse, { kind: 'member' }>;
type Joining = Extract<LookResponse, { kind: 'joining' }>;
type Found<A> = readonly (readonly [RedlockNode, A])[];

const LOOK_TIMEOUT_MS = 2_000;
/** The fraction by which the clocks of two machines may drift apart during a wait. */
const DRIFT_SHARE = 0.01;
const MARGIN_MS = 50;
/** Retries are needed because other processes may be admitting servers at the same time. */
const MAX_TRIES = 4;

/**
 * A server that has lost its data no longer knows the locks and tokens that it agreed to. It is excluded until all
 * earlier leases and acquisitions have ended. Then its fences start above every token that a majority of the others has
 * seen. Only if no server has any data are all admitted at once. That is how a new Redlock is initialized.
 */
export class Membership {
  /** When this process first saw each server's current loss of data, which `id` identifies. */
  readonly #seen = new Map<RedlockNode, { readonly id: string; readonly atMs: number }>();
  #round: Promise<Found<LookResponse>> | undefined;
  #timer: NodeJS.Timeout | undefined;
  #closed = false;

  constructor(private readonly nodes: readonly RedlockNode[]) {}

  /** Called when a server reports that it does not vote. It is admitted later, if this process is still running. */
  noticed(node: RedlockNode): void {
    if (this.#timer === undefined || !this.#seen.has(node)) this.#beginRound();
  }

  /**
   * Resolves when a majority votes.
   *
   * @throws {LockConfigInvalidError} a server belongs to another set
   * @throws {Error} a majority does not respond, or has lost its data
   */
  async established(): Promise<void> {
    if (await this.#majorityVotes()) return;
    for (let tries = 1; ; tries += 1) {
      const found = await this.#admit();
      const members = found.filter(([, { kind }]) => kind === 'member');
      if (members.length >= majorityOf(this.nodes.length)) return;
      const responses = new Map(found);
      if (tries === MAX_TRIES)
        throw tooFewVotes('Locks cannot be taken', this.nodes, (node) => voteOf(responses.get(node)));
      await new Promise((resolve) => setTimeout(resolve, jittered(MARGIN_MS)));
    }
  }

  close(): void {
    this.#closed = true;
    clearTimeout(this.#timer);
  }

  /** Does not wait for an unavailable server. */
  async #majorityVotes(): Promise<boolean> {
    const pending = this.nodes.map((node) => this.#readNode(node));
    const votes = (found: Found<LookResponse>): boolean =>
      found.filter(([, response]) => response.kind === 'member' && response.servers === this.nodes.length)
        .length >= majorityOf(this.nodes.length);
    const established = votes(await poll(pending, votes));
    for (const each of pending)
      void each.then(([node, { kind }]) => kind === 'joining' && this.noticed(node));
    return established;
  }

  #beginRound(): void {
    if (!this.#closed) void this.#admit().catch(() => undefined); // an acquisition reports a server of another set
  }

  /** Admits the servers that are due, and reads the resulting membership. */
  #admit(): Promise<Found<LookResponse>> {
    this.#round ??= this.#admitDue().finally(() => (this.#round = undefined));
    return this.#round;
  }

  async #admitDue(): Promise<Found<LookResponse>> {
    const startedAtMs = systemClock.monotonicMs();
    const found = await this.#readAll();
    const joining = found.filter(
      (each): each is readonly [RedlockNode, Joining] => each[1].kind === 'joining',
    );
    if (joining.length === 0) return found;
    if (joining.length === this.nodes.length) await this.#initialize(joining);
    else await this.#admitRejoining(startedAtMs, found, joining);
    return this.#readAll();
  }

  async #admitRejoining(
    startedAtMs: number,
    found: Found<LookResponse>,
    joining: Found<Joining>,
  ): Promise<void> {
    const members = found.flatMap(([, response]) => (response.kind === 'member' ? [response] : []));
    const longestMs = Math.max(LONGEST_ACQUISITION_MS, ...members.map((member) => member.longestMs));
    const waitMs = longestMs * (1 + DRIFT_SHARE) + MARGIN_MS;
    const due = joining.filter(([node]) => startedAtMs - this.#seenAtMs(node) > waitMs);
    const high = this.#startingFence(members, joining, found);
    if (high !== null)
      await Promise.all(due.map(([node, { id }]) => this.#admitNode(node, id, high, longestMs)));
    this.#scheduleRound(high === null || due.length < joining.length ? this.#nextMs(joining, waitMs) : null);
  }

  /**
   * The fence that an admitted server starts from, or null if it cannot be determined yet. It is at least every token
   * that was ever agreed on: each is stored on a majority, of which at most one server has lost it. If too few servers
   * have data, their clocks, from which tokens start, are the best remaining bound. That fallback is not used while an
   * unavailable server may still have its data.
   */
  #startingFence(
    members: readonly Member[],
    joining: Found<Joining>,
    found: Found<LookResponse>,
  ): number | null {
    const known = members.map(({ high }) => high);
    if (members.length >= majorityOf(this.nodes.length)) return Math.max(...known);
    if (found.some(([, { kind }]) => kind === 'no-response')) return null;
    return Math.max(...known, ...joining.map(([, { clockUs }]) => clockUs));
  }

  /** Initializes a new Redlock. The second read proves that there was an instant at which no server had any data. */
  async #initialize(first: Found<Joining>): Promise<void> {
    const ids = new Map(first.map(([node, { id }]) => [node, id]));
    const second = await this.#readAll();
    const clocks = second.flatMap(([node, response]) =>
      response.kind === 'joining' && response.id === ids.get(node) ? [response.clockUs] : [],
    );
    if (clocks.length < this.nodes.length) return this.#scheduleRound(jittered(MARGIN_MS));
    const high = Math.max(...clocks);
    await Promise.all(first.map(([node, { id }]) => this.#admitNode(node, id, high, 0)));
  }

  async #readAll(): Promise<Found<LookResponse>> {
    const found = await Promise.all(this.nodes.map((node) => this.#readNode(node)));
    for (const [node, response] of found)
      if (response.kind === 'member') requireSize(node, response.servers, this.nodes.length);
    return found;
  }

  async #readNode(node: RedlockNode): Promise<readonly [RedlockNode, LookResponse]> {
    const response = await node.look(newOwnerId(), LOOK_TIMEOUT_MS);
    if (response.kind === 'joining' && this.#seen.get(node)?.id !== response.id)
      this.#seen.set(node, { id: response.id, atMs: systemClock.monotonicMs() });
    return [node, response];
  }

  async #admitNode(node: RedlockNode, id: string, high: number, longestMs: number): Promise<void> {
    const { kind } = await node.admit(id, high, longestMs, LOOK_TIMEOUT_MS);
    if (kind === 'member') this.#seen.delete(node);
    else this.#scheduleRound(jittered(MARGIN_MS * 10));
  }

  #seenAtMs(node: RedlockNode): number {
    return this.#seen.get(node)?.atMs ?? Infinity;
  }

  #nextMs(joining: Found<Joining>, waitMs: number): number {
    const due = joining.map(([node]) => this.#seenAtMs(node) + waitMs - systemClock.monotonicMs());
    return Math.max(Math.min(...due.filter((each) => each > 0)), jittered(MARGIN_MS * 10));
  }

  #scheduleRound(delayMs: number | null): void {
    clearTimeout(this.#timer);
    this.#timer = undefined;
    if (delayMs === null || this.#closed) return;
    const runRound = (): void => {
      this.#timer = undefined;
      this.#beginRound();
    };
    this.#timer = setTimeout(runRound, Number.isFinite(delayMs) ? delayMs : MARGIN_MS * 10).unref();
  }
}

/** For error messages, a server that waits for admission counts as `outside`. */
function voteOf(response: LookResponse | undefined): Vote {
  return response?.kind === 'joining' ? { kind: 'outside' } : response;
}

function requireSize(node: RedlockNode, servers: number, here: number): void {
  if (servers === here) return;
  throw new LockConfigInvalidError(`Redis at ${node.name} cannot keep locks: ${wrongSize(servers, here)}`);
}
