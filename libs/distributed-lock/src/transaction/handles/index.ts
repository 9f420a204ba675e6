export { collectUntracked, markTracked } from './untracked.js';
