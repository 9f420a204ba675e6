// The entries of `classes` for Luxon, Moment and Day.js, for advice.ts. Their values are made by factories, and refer to
// shared zones and locales, so no entry can be derived from an instance.

export interface DateClass {
  readonly name: string;
  /** The property by which the library recognizes its own instances. */
  readonly brand: string;
  /** The name under which applications import it. */
  readonly type: string;
  /** Code that makes an instance from `json`. */
  readonly revive: string;
}

const DATE_CLASSES: readonly DateClass[] = [
  {
    name: 'DateTime',
    brand: 'isLuxonDateTime',
    type: 'DateTime',
    revive: 'DateTime.fromISO(JSON.parse(json), { setZone: true })',
  },
  {
    name: 'Duration',
    brand: 'isLuxonDuration',
    type: 'Duration',
    revive: 'Duration.fromISO(JSON.parse(json))',
  },
  { name: 'Moment', brand: '_isAMomentObject', type: 'moment', revive: 'moment(JSON.parse(json))' },
  { name: 'Dayjs', brand: '$isDayjsObject', type: 'dayjs', revive: 'dayjs(JSON.parse(json))' },
];

export function dateClassOf(instance: object): DateClass | undefined {
  return DATE_CLASSES.find(({ brand }) => brand in instance);
}

/** It needs a cast, because none of these types declares a public constructor. */
export function dateEntry({ name, type, revive }: DateClass): string {
  return `${name}: { type: ${type} as never, store: JSON.stringify, revive: (json) => ${revive} }`;
}
