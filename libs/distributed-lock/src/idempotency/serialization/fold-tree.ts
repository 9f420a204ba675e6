// Depth-first traversal without recursion, for typed JSON and fingerprints. The call stack then does not limit the
// depth of a value.

/** A node that has children. `join` gets their results, in order. */
export class Branch<Node, Result> {
  readonly results: Result[] = [];

  constructor(
    readonly children: readonly Node[],
    readonly join: (results: Result[]) => Result,
  ) {}
}

/** Computes the result of `root`. `visit` returns the result of a leaf, or a {@link Branch}. */
export function foldTree<Node, Result>(
  root: Node,
  visit: (node: Node) => Result | Branch<Node, Result>,
): Result {
  const open: Branch<Node, Result>[] = [];
  let step = visit(root);
  for (;;) {
    if (step instanceof Branch) open.push(step);
    else if (open.length === 0) return step;
    else open.at(-1)?.results.push(step);
    const { children, results, join } = open.at(-1) as Branch<Node, Result>;
    if (results.length < children.length) step = visit(children[results.length] as Node);
    else {
      open.pop();
      step = join(results);
    }
  }
}

/** As `JSON.stringify()`, for plain JSON data of any depth. `keysOf` selects the properties of an object, and their order. */
export function writeJson(
  json: unknown,
  keysOf: (object: Readonly<Record<string, unknown>>) => string[] = Object.keys,
): string {
  return foldTree<unknown, string>(json, (node) => {
    if (typeof node !== 'object' || node === null) return JSON.stringify(node);
    if (Array.isArray(node)) return new Branch(node, (items) => `[${commaSeparated(items)}]`);
    const object = node as Readonly<Record<string, unknown>>;
    const keys = keysOf(object);
    return new Branch(
      keys.map((key) => object[key]),
      (values) => `{${commaSeparated(values.map((value, i) => `${JSON.stringify(keys[i])}:${value}`))}}`,
    );
  });
}

/** `join()` would copy the text of all inner levels again at each level. Concatenation copies it once, at the end. */
function commaSeparated(parts: readonly string[]): string {
  return parts.reduce((text, part, i) => (i === 0 ? part : `${text},${part}`), '');
}
