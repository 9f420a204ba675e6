// A depth-first tree traversal, used to deserialize typed JSON. It does not recurse, so the call stack does not limit
// the depth of a value.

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
  const ancestors: (Branch<Node, Result> | undefined)[] = [];
  let current: Branch<Node, Result> | undefined;
  let step = visit(root);
  for (;;) {
    if (typeof step === 'object' && step instanceof Branch) {
      ancestors.push(current);
      current = step;
    } else if (current) current.results.push(step);
    else return step;
    const { children, results, join }: Branch<Node, Result> = current;
    if (results.length < children.length) step = visit(children[results.length] as Node);
    else {
      current = ancestors.pop();
      step = join(results);
    }
  }
}
