export { SessionWatch as IdleTimeouts } from '../../sql/transaction/index.js';
