/** Each has a lock that all clients compete for. */
export const LOAN_IDS = ['7', '8'];
