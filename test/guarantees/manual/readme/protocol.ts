// What the specs and the replicas of the README's application say to each other.

/** The points at which a call can be held, with TypeORM's event for each. Each point has a loan of the same name. */
export const POINTS = {
  'before-save': 'afterLoad',
  'after-insert': 'afterInsert',
  'before-commit': 'beforeTransactionCommit',
  'after-commit': 'afterTransactionCommit',
};

export const LOAN_IDS = Object.keys(POINTS);

export interface Payment {
  loanId: string;
  paymentId: string;
  cents: number;
}

/** What the sender of a payment learns: the id of its instalment, or why it has failed. */
export type Receipt = { id: number } | { failure: string };

export interface Command {
  /** Holds the next call of each loan at its point. */
  hold?: true;
  /** Blocks the event loop while this file exists. */
  blockWhile?: string;
  resume?: true;
}

export interface Report {
  url?: string;
  isArmed?: true;
  held?: string;
  handled?: { messageId: string; id: number };
}

export const queueOptionsOf = (queue: string) => ({
  durable: true,
  deadLetterExchange: '',
  deadLetterRoutingKey: `${queue}-dead`,
});
