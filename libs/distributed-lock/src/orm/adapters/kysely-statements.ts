// Reads the tree of a Kysely statement for the Kysely adapter. A plugin sees only that tree, and the transaction rules
// read SQL text.

export interface KyselyNode {
  readonly kind: string;
  /** Raw SQL: the text between its parameters. */
  readonly sqlFragments?: readonly string[];
  readonly parameters?: readonly KyselyNode[];
  /** A function: its name. */
  readonly func?: string;
  /** An identifier. */
  readonly name?: unknown;
  readonly with?: { readonly expressions: readonly { readonly expression: KyselyNode }[] };
}

/** These hold the application's values, which are not part of the statement. */
const VALUES = /^(?:Value|PrimitiveValueList)Node$/;
const WRITES = /^(?:Insert|Update|Delete|Merge)QueryNode$/;

/** True if the builder proves that the statement writes. For raw SQL, only the text can tell. */
export function isWrite(node: KyselyNode): boolean {
  if (node.kind === 'RawNode') return false;
  if (node.kind !== 'SelectQueryNode') return true;
  return node.with?.expressions.some(({ expression }) => isWrite(expression)) ?? false;
}

/** SQL text with all that the rules look for: the statement's raw SQL, its identifiers and the functions that it calls. */
export function outlineOf(node: KyselyNode): string {
  const { kind, sqlFragments, parameters = [], func, name } = node;
  if (VALUES.test(kind)) return '?';
  // A write inside another statement counts as a call of an unknown function, which may write.
  if (WRITES.test(kind)) return 'nested_write()';
  if (kind === 'IdentifierNode') return `"${String(name).replaceAll('"', '""')}"`;
  if (sqlFragments) return sqlFragments.map((text, i) => text + outlinesOf([parameters[i]])).join('');
  const inner = outlinesOf(Object.values(node).flat());
  if (func !== undefined) return `${func}(${inner})`;
  return kind === 'SelectQueryNode' ? `SELECT ${inner}` : inner;
}

function outlinesOf(values: readonly unknown[]): string {
  return values.filter(isNode).map(outlineOf).join(', ');
}

function isNode(value: unknown): value is KyselyNode {
  return typeof value === 'object' && value !== null && 'kind' in value;
}
