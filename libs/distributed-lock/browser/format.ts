import { keyInLogLine, readableKey } from '../src/core/activity/readable-keys.js';
import { fromPrintable, printable } from '../src/core/errors/printable.js';
import type { LockRow, DashboardView } from '../src/operations/dashboard/view.js';
import type { CallView } from '../src/idempotency/index.js';

export const count = (value: number): string => value.toLocaleString('en');
export const plural = (value: number, one: string, many = `${one}s`): string =>
  `${count(value)} ${value === 1 ? one : many}`;
const twoDigits = (value: number): string => String(Math.floor(value)).padStart(2, '0');

/** `0.4 s`, `48 s`, `5 min 43 s`, `3 h 05 min`. */
export function duration(ms: number): string {
  const seconds = Math.max(0, ms) / 1_000;
  if (seconds < 9.95) return `${seconds.toFixed(1)} s`;
  if (seconds < 60) return `${Math.floor(seconds)} s`;
  if (seconds < 3_600) return `${Math.floor(seconds / 60)} min ${twoDigits(seconds % 60)} s`;
  return `${Math.floor(seconds / 3_600)} h ${twoDigits((seconds % 3_600) / 60)} min`;
}

export function roughDuration(ms: number): string {
  if (ms < 60_000) return `${Math.floor(ms / 1_000)} s`;
  return ms < 3_600_000 ? `${Math.floor(ms / 60_000)} min` : `${Math.floor(ms / 3_600_000)} h`;
}

/** `04:13:36`, or `23 Dec, 04:13:36` if that was not today. */
export function clockTime(at: Date, timeZoneName?: 'short'): string {
  const isToday = at.toDateString() === new Date().toDateString();
  const day = isToday ? {} : ({ day: 'numeric', month: 'short' } as const);
  return at.toLocaleString('en-GB', {
    ...day,
    hour: '2-digit',
    minute: '2-digit',
    second: '2-digit',
    timeZoneName,
  });
}

/** The view is JSON, so its dates arrive as text. */
export const isoOf = (at: Date): string => new Date(at).toISOString();
export const timeOf = (at: Date): string => clockTime(new Date(at), 'short');

const STORE_NAMES: Readonly<Record<string, string>> = {
  redis: 'Redis',
  redlock: 'Redis',
  postgres: 'PostgreSQL',
  mysql: 'The database',
  mongodb: 'MongoDB',
  sqlite: 'SQLite',
  memory: 'Memory',
  zookeeper: 'ZooKeeper',
  consul: 'Consul',
};

export const storeName = ({ store }: DashboardView): string => STORE_NAMES[store] ?? store;
export const processName = (name: string | null): string =>
  name ? printable(name) : 'a process without a name';
export const heldFor = ({ holder }: LockRow): string =>
  holder.heldMs === null ? 'some time' : duration(holder.heldMs);
export const usualTime = ({ usualMs }: LockRow): string =>
  usualMs === undefined ? '' : ` This work usually takes ${duration(usualMs)}.`;
export const lockHash = (id: string): string => `#/lock/${encodeURIComponent(id)}`;

export function callHash({
  key,
  ...parts
}: Readonly<Record<string, string>> & { readonly key: string }): string {
  const query = String(new URLSearchParams(Object.entries(parts).filter(([, value]) => value !== '')));
  return `#/call/${encodeURIComponent(key)}${query && `?${query}`}`;
}

/** A done record would not tell its key to the panel. */
export const hashOfCall = ({ id, key, record }: CallView): string =>
  callHash({ key: (record?.state === 'done' && key) || id });

/** The key may be unknown, or a digest of the arguments, which tells an operator nothing. */
export const callName = ({ requestKey, key, id }: Pick<CallView, 'requestKey' | 'key' | 'id'>): string =>
  requestKey && /^\w:[\w-]{43}$/.test(key) ? printable(requestKey) : readableKey(key || id);

export const identityOf = ({
  method,
  caller,
  tenant,
  requestKey,
}: Pick<CallView, 'method' | 'caller' | 'tenant' | 'requestKey'>): string =>
  printable(
    [
      method,
      caller && `caller ${caller}`,
      tenant && `tenant ${tenant}`,
      requestKey && `request ${requestKey}`,
    ]
      .filter(Boolean)
      .join(' · '),
  );

export function resumeAdvice(guards: readonly string[]): string {
  return guards.length > 0
    ? 'If the holder resumes, its stale writes are rejected.'
    : 'This lock guards no table, so make sure that the old process has stopped.';
}

/** The key in a pasted log line, or else the text. */
export const keyIn = (text: string): string => keyInLogLine(text) ?? text.trim();

export const isAboutCall = (line: string): boolean => /\b(?:CALL|RECOVERY|IDEMPOTENCY)_[A-Z]/.test(line);

/**
 * The call in a pasted log line, if the line's command names more than its key. Another tenant or caller may use the same
 * key, so a search for that could open the wrong call.
 */
export function callInLogLine(text: string): (Record<string, string> & { key: string }) | undefined {
  const line = text.includes('\\"') ? text.replace(/\\(["\\])/g, '$1') : text;
  const command = line.split('npx nestjs-distributed-lock show ').slice(1).at(-1) ?? '';
  const words = [...command.matchAll(/(?:'[^']*'|\\'|[\w:./@%+,=-])+/g)].map(([word]) =>
    fromPrintable(word.replace(/'([^']*)'|\\(')/g, '$1$2')),
  );
  const parts = ['operation', 'caller', 'tenant'].flatMap((name) => {
    const [index, joined] = [words.indexOf(`--${name}`), words.find((word) => word.startsWith(`--${name}=`))];
    const value = index > 0 ? words[index + 1] : joined?.slice(name.length + 3);
    return value === undefined ? [] : [[name, value] as const];
  });
  const [key] = words;
  return key && parts.length > 0 && isAboutCall(line) ? { ...Object.fromEntries(parts), key } : undefined;
}

/** The class names whose condition holds. */
export function classes(conditions: Readonly<Record<string, boolean>>): string {
  return Object.keys(conditions)
    .filter((name) => conditions[name])
    .join(' ');
}
