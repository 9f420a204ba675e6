// The types of options that take a duration, before and after `readOptions()` has converted them.

export const UNIT_MS = { ms: 1, s: 1_000, m: 60_000, min: 60_000, h: 3_600_000, d: 86_400_000 } as const;

/** A number of milliseconds, or a string with a unit, such as `'500ms'`, `'30s'`, `'5m'`, `'2h'` or `'7d'`. */
export type Duration = number | `${number}` | `${number}${'' | ' '}${'ms' | 's' | 'm' | 'min' | 'h' | 'd'}`;

/** Options whose durations are numbers of milliseconds, also in `defaults`. */
export type InMilliseconds<Options> = {
  [Name in keyof Options]: Name extends `${string}Ms`
    ? Exclude<Options[Name], string>
    : Name extends 'defaults'
      ? InMilliseconds<Options[Name]>
      : Options[Name];
};
