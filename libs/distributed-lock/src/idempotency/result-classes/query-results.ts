// Recognizes the objects in which TypeORM and the MySQL drivers return the result of a statement, for typed-json.ts.
// They have only data, so they are stored and replayed as plain objects, which every release can read.

interface Shape {
  /** A property that each instance has. */
  readonly property?: string;
  /** All methods of the class. Only the driver calls them. */
  readonly methods?: readonly string[];
}

const SHAPES: ReadonlyMap<string, Shape> = new Map<string, Shape>([
  // TypeORM
  ['InsertResult', { property: 'raw' }],
  ['UpdateResult', { property: 'raw' }],
  ['DeleteResult', { property: 'raw' }],
  // mysql2
  ['ResultSetHeader', { property: 'affectedRows' }],
  // mysql, which TypeORM 0.3 can use
  ['OkPacket', { property: 'affectedRows', methods: ['parse', 'write'] }],
  ['RowDataPacket', { methods: ['parse', '_typeCast'] }],
]);

/** False for an application's class of the same name, if a plain object would lack its methods. */
export function isQueryResult(value: object, className: string): boolean {
  const shape = SHAPES.get(className);
  if (!shape || (shape.property && !Object.hasOwn(value, shape.property))) return false;
  const prototype = Object.getPrototypeOf(value) as object;
  const isSubclass = Object.getPrototypeOf(Object.getPrototypeOf(prototype)) !== null;
  const isExpected = (name: PropertyKey): boolean =>
    name === 'constructor' || shape.methods?.includes(String(name)) === true;
  return !isSubclass && Reflect.ownKeys(prototype).every(isExpected);
}
