// Makes docs/reference/api.md from the docstrings of the exported values.
import ts from 'typescript';

import { publicNames, type PublicName } from '../public-api.mjs';
import { declarationOf, isPublic, nameOf, paragraphsOf, typeChecker } from './docstrings.js';

/** The objects whose members the page lists, and how a program gets each. */
const MAIN_OBJECTS = {
  LockService: 'Inject it to [take a lock by hand](../locks/locking.md#take-a-lock-by-hand).',
  Lease:
    'A held lock. `acquire()` returns it, and the work of `withLock()` or a `@CurrentLease()` parameter gets it.',
  LockContext: 'Inject it to read the current lock inside a locked method.',
  IdempotencyService:
    'Inject it to [run a function idempotently](../idempotency/methods.md#without-a-decorator), or to inspect and settle calls.',
  Attempt:
    'One run of an idempotent call, with its [steps](../payments/steps.md). The work of `runOnce()` or a `@CurrentAttempt()` parameter gets it.',
};

/** What most programs use, in the order of the page. The other members are only named. */
const COMMON_MEMBERS: Readonly<Record<string, readonly string[]>> = {
  LockService: [
    'withLock',
    'acquire',
    'tryAcquire',
    'acceptToken',
    'show',
    'list',
    'forceRelease',
    'shutdownSignal',
  ],
  Lease: ['key', 'token', 'signal', 'assertHeld', 'run', 'extend', 'release'],
  IdempotencyService: ['runOnce', 'inspect', 'unfinished', 'resolveStep', 'resolve', 'forget'],
  Attempt: ['step', 'transaction', 'manager', 'idempotencyKey', 'signal', 'assertOwned'],
};

/** Members that are published, but that only the library itself needs. */
const LIBRARY_MEMBERS = ['[BRAND]', 'self', 'fences', 'storeId', 'lose', 'lossError', 'toJSON'];

const HEAD = `# API

This page lists the members of the five main objects, and then [names each exported value](#exports). Your editor shows their details and examples. [Options](options.md), [events](events.md) and [errors](errors.md) have their own pages.
`;

export function apiPage(): string {
  const objects = Object.entries(MAIN_OBJECTS).map(
    ([name, introduction]) => `## ${name}\n\n${introduction}\n\n${membersOf(name).join('\n')}`,
  );
  const entryPoints = publicNames().flatMap(({ entryPoint, names }) => {
    const values = names
      .filter(isPublicValue)
      .sort((a, b) => a.name.localeCompare(b.name, 'en'))
      .map(describedName);
    return values.length > 0 ? [`### \`${entryPoint}\`\n\n${values.join(', ')}\n`] : [];
  });
  return [HEAD, ...objects, '## Exports\n', ...entryPoints].join('\n');
}

function isPublicValue({ kind, declarations }: PublicName): boolean {
  return kind === 'value' && declarations.some(isPublic);
}

/** The page leaves the description to the editor, so there must be one. */
function describedName({ name, declarations }: PublicName): string {
  const values = declarations.filter(
    (node) => !ts.isInterfaceDeclaration(node) && !ts.isTypeAliasDeclaration(node),
  );
  if (values.filter(isPublic).flatMap(paragraphsOf).length === 0)
    throw new Error(`${name} has no description.`);
  return `\`${name}\``;
}

function membersOf(owner: string): string[] {
  const members = typeChecker().getTypeAtLocation(declarationOf(owner)).getProperties();
  const common = COMMON_MEMBERS[owner]?.map((name) => {
    const member = members.find((one) => one.name === name);
    if (!member) throw new Error(`${owner} has no member ${name}.`);
    return member;
  });
  if (!common) return entriesOf(owner, members);
  const others = members
    .filter((member) => !common.includes(member) && entriesOf(owner, [member]).length > 0)
    .map(({ declarations = [] }) => `\`${nameOf(declarations[0]!)}\``);
  return [...entriesOf(owner, common), `Other members: ${others.join(', ')}.\n`];
}

function entriesOf(owner: string, members: readonly ts.Symbol[]): string[] {
  return members.flatMap(({ declarations = [] }) => {
    const overloads = declarations.filter((node) => ts.isMethodDeclaration(node) && !node.body);
    const current = (overloads.length > 0 ? overloads : declarations).filter(
      (node) => isPublic(node) && !LIBRARY_MEMBERS.includes(nameOf(node)),
    );
    if (current.length === 0) return [];
    const signatures = current.map((node) => `\`${signatureOf(node)}\``).join('<br>');
    const summary = summaryOf(`${owner}: ${signatures}`, current).replaceAll('\n', '\n  ');
    return [`- ${signatures}\n\n  ${summary}\n`];
  });
}

function signatureOf(node: ts.Declaration): string {
  const checker = typeChecker();
  const format =
    ts.TypeFormatFlags.NoTruncation |
    ts.TypeFormatFlags.UseSingleQuotesForStringLiteralType |
    ts.TypeFormatFlags.UseAliasDefinedOutsideCurrentScope;
  const name = nameOf(node);
  const signature =
    (ts.isMethodDeclaration(node) || ts.isMethodSignature(node)) && checker.getSignatureFromDeclaration(node);
  return signature
    ? `${name}${checker.signatureToString(signature, node, format)}`
    : `${name}: ${checker.typeToString(checker.getTypeAtLocation(node), node, format)}`;
}

/** The first paragraph of the first docstring among the declarations, with the list that it introduces. */
function summaryOf(name: string, declarations: readonly ts.Declaration[]): string {
  const [first, second] = declarations.flatMap(paragraphsOf);
  if (!first) throw new Error(`${name} has no description.`);
  return first.endsWith(':') && second?.startsWith('- ') ? `${first}\n${second}` : first;
}
