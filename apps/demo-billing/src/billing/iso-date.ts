/** True for a date such as `2026-01-31`. */
export function isIsoDate(text: string): boolean {
  // Date rolls the 31st of a short month over into the next one, and toJSON() is null for an invalid date.
  return new Date(text).toJSON() === `${text}T00:00:00.000Z`;
}
