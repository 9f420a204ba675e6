export {
  logWarningsWith,
  onWarning,
  raise,
  warn,
  warningOf,
  warningText,
  warnOnce,
  type Warning,
  type WarningCode,
  type WarningValues,
} from './channel.js';
