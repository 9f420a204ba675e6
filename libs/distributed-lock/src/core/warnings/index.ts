export {
  inform,
  logWarningsWith,
  onWarning,
  raise,
  raiseOnce,
  warn,
  warningOf,
  warningText,
  warnOnce,
  type LogLine,
  type Warning,
  type WarningCode,
} from './channel.js';
