import { ContextStorage } from '../../../core/index.js';

/** The guard's own values in the async context. They are not in `callContext`, because the log of reads uses `enterWith()`. */
export const guardContext = new ContextStorage();
