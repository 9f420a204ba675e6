// Writes JSON in ASCII, for a PostgreSQL database whose encoding lacks some characters. Every release reads it as before.

const NOT_ASCII = /[\u0080-\uffff]/g;

/** JSON has other characters only in strings, where an escape means the same. */
export function asciiJson(json: string): string {
  return json.replace(NOT_ASCII, (unit) => `\\u${unit.charCodeAt(0).toString(16).padStart(4, '0')}`);
}
