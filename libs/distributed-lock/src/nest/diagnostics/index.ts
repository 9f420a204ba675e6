export {
  missedPlaceholder,
  SHORTEST_LIKELY_TTL_MS,
  warnOfDefaults,
  warnOfMethod,
} from './likely-mistakes.js';
