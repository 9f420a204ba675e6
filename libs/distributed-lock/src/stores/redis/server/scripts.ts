import { createHash } from 'node:crypto';

import { markUnsent, nextTurn } from '../../../core/index.js';
import { messageOf, type RedisClient, type RedisConnection } from './connection.js';

/** A script with its digest, so that only the digest travels. */
export interface RedisScript {
  readonly text: string;
  readonly sha1: string;
}

export function script(text: string): RedisScript {
  return { text, sha1: createHash('sha1').update(text).digest('hex') };
}

/** Redis refuses fractions; a lease is better a little longer in the store than in its holder's mind. */
export function wholeMs(durationMs: number): string {
  return String(Math.ceil(durationMs));
}

/** A script's answer, and how many replicas have confirmed what it wrote. */
export interface ConfirmedReply {
  readonly reply: unknown;
  readonly replicas: number;
}

/** While it waits for replicas, the connection does nothing else. */
const LONGEST_WAIT_MS = 500;

/** Runs scripts by their digest; the text travels only while the server does not know it. */
export class ScriptRunner {
  /** Scripts that the server has seen from us; it forgets them when it restarts, and each node has its own. */
  readonly #loaded = new Set<RedisScript>();

  constructor(private readonly link: RedisConnection) {}

  run(
    script: RedisScript,
    keys: readonly string[],
    args: readonly string[],
    timeoutMs: number,
  ): Promise<unknown> {
    let wasSent = false;
    const reply = this.link.send(timeoutMs, (client) => {
      wasSent = true;
      return this.#evaluate(script, (command, text) => client[command](text, keys.length, ...keys, ...args));
    });
    // A connection that is ready sends at once, which saves the promise below.
    if (wasSent) return reply;
    return reply.catch((error: unknown) => {
      throw wasSent ? error : markUnsent(error);
    });
  }

  /** As {@link run}, and waits for at most half of the time until `minReplicas` have confirmed. */
  runConfirmed(
    script: RedisScript,
    keys: readonly string[],
    args: readonly string[],
    timeoutMs: number,
    minReplicas: number,
  ): Promise<ConfirmedReply> {
    const waitMs = Math.max(1, Math.min(Math.floor(timeoutMs / 2), LONGEST_WAIT_MS)); // 0 would be for ever
    return this.link.send(timeoutMs, (client) =>
      this.#evaluate(script, (command, text) =>
        confirmed(client, [command, text, keys.length, ...keys, ...args], [minReplicas, waitMs]),
      ),
    );
  }

  #evaluate<T>(
    script: RedisScript,
    send: (command: 'evalsha' | 'eval', text: string) => Promise<T>,
  ): Promise<T> {
    const load = async (): Promise<T> => {
      const reply = await send('eval', script.text);
      this.#loaded.add(script);
      return reply;
    };
    if (!this.#loaded.has(script)) return load();
    return send('evalsha', script.sha1).catch((error: unknown) => {
      if (messageOf(error).startsWith('NOSCRIPT')) return load();
      throw error;
    });
  }
}

/** WAIT knows only the writes of its own connection, so both go in one pipeline; inside a script it is refused. */
async function confirmed(
  client: RedisClient,
  command: unknown[],
  wait: [minReplicas: number, waitMs: number],
): Promise<ConfirmedReply> {
  const answers = await client.pipeline?.([command, ['wait', ...wait]]).exec();
  const [scripted, waited] = answers ?? [];
  if (!scripted || !waited) throw new Error('Redis did not respond to both commands of a pipeline.');
  if (scripted[0]) throw scripted[0];
  if (waited[0]) throw waited[0];
  return { reply: scripted[1], replicas: Number(waited[1]) };
}

/**
 * Runs a script about several keys. Its reply has one answer for each, in order: see {@link answersIn}. An `Error` in it rejects that
 * question alone. `alone` is true where each key has to have a command of its own.
 */
export type SendBatch = (
  keys: string[],
  args: string[],
  timeoutMs: number,
  alone: boolean,
) => Promise<unknown>;

/** The answers in the reply of such a script. A single one may come without a list. */
export function answersIn(reply: unknown): readonly unknown[] {
  return Array.isArray(reply) ? reply : [reply];
}

interface Question {
  readonly key: string;
  readonly args: readonly string[];
  readonly timeoutMs: number;
  readonly read: (answer: unknown, key: string) => unknown;
  readonly resolve: (answer: unknown) => void;
  readonly reject: (error: unknown) => void;
}

/** With more, one side would wait while the other works, and other clients of the server as well. */
const MOST_TOGETHER = 32;
/** After so many single questions in a row there is no crowd any more. */
const CALM = 16;

/**
 * A question that comes alone is sent at once. In a crowd, those of one turn of the event loop travel as one command: with many calls in
 * flight, most of what a question costs is its own packet and its own script. Each has an answer of its own. A command that fails leaves
 * all of its questions without an answer.
 */
export class ScriptBatches {
  #questions: Question[] = [];
  /** How many commands have no answer yet. */
  #underWay = 0;
  /** How many commands in a row had one question. In a crowd, single ones come up as well, and must not break it up. */
  #singles = CALM;

  /**
   * @param alone a cluster refuses commands about several slots; where it is not known to be one, that is found out
   * @param isUrgent false for questions that come in groups: the first then waits for the others
   */
  constructor(
    private readonly send: SendBatch,
    private alone = false,
    private readonly mostTogether = MOST_TOGETHER,
    private readonly isUrgent = true,
  ) {}

  /** What `read` makes of the answer. It is read on the spot: another promise for each question would be felt. */
  ask<A>(
    key: string,
    args: readonly string[],
    timeoutMs: number,
    read: (answer: unknown, key: string) => A,
  ): Promise<A> {
    return new Promise<A>((resolve, reject) => {
      const settle = resolve as (answer: unknown) => void;
      this.#questions.push({ key, args, timeoutMs, read, resolve: settle, reject });
      if (this.#questions.length > 1) return; // the first has seen to it
      if (this.isUrgent && this.#underWay === 0 && this.#singles >= CALM) this.#flush();
      else nextTurn(() => this.#flush()); // after all sockets of this turn, each of which may resume another caller
    });
  }

  #flush(): void {
    const questions = this.#questions;
    this.#questions = [];
    // Of equal size: the server works on one while this side works on another.
    const commands = this.alone ? questions.length : Math.ceil(questions.length / this.mostTogether);
    const together = Math.ceil(questions.length / commands);
    this.#singles = together === 1 ? this.#singles + 1 : 0;
    for (let i = 0; i < questions.length; i += together) void this.#ask(questions.slice(i, i + together));
  }

  async #ask(questions: readonly Question[]): Promise<void> {
    const { alone } = this;
    const [keys, args]: [string[], string[]] = [[], []];
    let timeoutMs = 0;
    for (const question of questions) {
      keys.push(question.key);
      args.push(...question.args);
      timeoutMs = Math.max(timeoutMs, question.timeoutMs);
    }
    this.#underWay += 1;
    try {
      const answers = answersIn(await this.send(keys, args, timeoutMs, alone));
      this.#underWay -= 1;
      for (let i = 0; i < questions.length; i += 1) answer(questions[i] as Question, answers[i]);
    } catch (error) {
      this.#underWay -= 1;
      // Both are refusals before anything was carried out: keys are in several slots, or one of them is forbidden.
      const isSpread = !alone && messageOf(error).startsWith('CROSSSLOT');
      if (isSpread) this.alone = true;
      if (isSpread || (questions.length > 1 && messageOf(error).startsWith('NOPERM'))) {
        for (const question of questions) void this.#ask([question]);
      } else {
        for (const { reject } of questions) reject(error);
      }
    }
  }
}

function answer({ key, read, resolve, reject }: Question, given: unknown): void {
  try {
    if (given instanceof Error) throw given;
    resolve(read(given, key));
  } catch (error) {
    reject(error);
  }
}
