// Makes docs/reference/events.md from the union types of the events, and their docstrings.
import ts from 'typescript';

import { declarationOf, isPublic, paragraphsIn, paragraphsOf, typeChecker } from './docstrings.js';

/** The runner of this script rewrites each import of the package to a path, even inside a string. */
const PACKAGE = 'nestjs-distributed-lock';

const HEAD = `# Events

Inject \`LockEvents\`, an RxJS Observable of what happens to the locks and idempotent calls of this process. Add this class to a module's \`providers\` to log each lost lock:

\`\`\`ts
import { Injectable, Logger } from '@nestjs/common';
import { LockEvents } from '${PACKAGE}';

@Injectable()
export class LostLockLogger {
  constructor(events: LockEvents) {
    events.subscribe((event) => {
      if (event.type === 'lease-lost') {
        Logger.warn(\`Lost \${event.key}: \${event.reason}\`);
      }
    });
  }
}
\`\`\`

Use events for logs and alerts. They are not stored, and a process that crashes reports no loss. To stop the work that has lost its lock, use [\`lease.signal\`](../locks/locking.md#long-work-and-lost-locks). Outside Nest, \`locks.events.subscribe(listener)\` gets the events of locks, jobs and writes.

A release may add events and values, so give a \`switch\` on them a \`default\`. A field that ends in \`Ms\` is a duration in milliseconds, and \`token\` is a fencing token.
`;

export function eventsPage(): string {
  const common = typeNamed('ApplicationEvent').getProperties();
  const commonNames = new Set(common.map(({ name }) => name));
  const ownFields = (event: ts.Type) => event.getProperties().filter(({ name }) => !commonNames.has(name));
  const entry = (event: ts.Type, prefix = '') => eventEntry(event, prefix, ownFields(event));

  const locks = variantsOf('LockEventDetails');
  const calls = variantsOf('IdempotencyHappening');
  const listed = new Set([...locks, ...variantsOf('IdempotentCallEvent')].flatMap(namesOf));
  const others = variantsOf('ApplicationEvent').filter((event) =>
    namesOf(event).some((name) => !listed.has(name)),
  );
  const subject = common.filter(({ name }) => name !== 'type');
  return [
    HEAD,
    `## Fields of every event\n\n- \`type\`: One of the names below.\n${subject.map(fieldLine).join('')}`,
    '## Locks, jobs and writes\n',
    ...locks.map((event) => entry(event)),
    '## Idempotent calls\n',
    'These events have no `tenant`. `IdempotencyService.subscribe()` gets them too. There, they have no prefix and no `store`, and `template` is named `label`.\n',
    ...calls.map((event) => entry(event, 'idempotency-')),
    '## Other events\n',
    ...others.map((event) => entry(event)),
  ].join('\n');
}

const typeNamed = (name: string): ts.Type => typeChecker().getTypeAtLocation(declarationOf(name));
const membersOf = (type: ts.Type): ts.Type[] => (type.isUnion() ? type.types : [type]);
const variantsOf = (union: string): ts.Type[] =>
  [...membersOf(typeNamed(union))].sort((a, b) => namesOf(a).join().localeCompare(namesOf(b).join(), 'en'));

function typeFieldOf(event: ts.Type): ts.Symbol {
  const field = event.getProperty('type');
  if (!field) throw new Error(`${typeChecker().typeToString(event)} has no field "type".`);
  return field;
}

/** The values of an event's `type`. Events with the same fields may share a declaration. */
function namesOf(event: ts.Type): string[] {
  const values = membersOf(typeChecker().getTypeOfSymbol(typeFieldOf(event)));
  return values.flatMap((value) => (value.isStringLiteral() ? [value.value] : [])).sort();
}

function eventEntry(event: ts.Type, prefix: string, fields: readonly ts.Symbol[]): string {
  const heading = namesOf(event)
    .map((name) => `\`${prefix}${name}\``)
    .join(', ');
  const literal = typeFieldOf(event).valueDeclaration?.parent;
  const [description] = literal ? descriptionOf(literal) : [];
  if (!description) throw new Error(`The event ${heading} has no description.`);
  const lines = fields.map(fieldLine).join('');
  return `### ${heading}\n\n${description}\n${lines && `\n${lines}`}`;
}

/** TypeScript attaches no docstring to a member of a union, so this reads the text between it and the one before. */
function descriptionOf(literal: ts.Node): string[] {
  const { parent } = literal;
  if (!ts.isUnionTypeNode(parent))
    return paragraphsOf(ts.findAncestor(literal, ts.isTypeAliasDeclaration) ?? literal);
  const previous = parent.types.filter(({ end }) => end <= literal.pos).at(-1);
  return paragraphsIn(literal.getSourceFile().text.slice(previous?.end ?? parent.pos, literal.getStart()));
}

function fieldLine(field: ts.Symbol): string {
  const node = field.declarations?.find(ts.isPropertySignature);
  if (!node?.type) throw new Error(`The field ${field.name} of an event has no declared type.`);
  if (!isPublic(node)) return '';
  const [text = ''] = paragraphsOf(node);
  const description = text.startsWith('- ') ? `\n${text}` : text && `: ${text}`;
  const type = typeText(node.type);
  const declaration = `${field.name}${node.questionToken ? '?' : ''}: ${node.questionToken ? type.replace(' | undefined', '') : type}`;
  return `- \`${declaration}\`${description.replaceAll('\n', '\n  ')}\n`;
}

/** A union with more values keeps its name. The warning codes, for example, have a page of their own. */
const MAX_LISTED_VALUES = 12;

function typeText(node: ts.TypeNode): string {
  const members = membersOf(typeChecker().getTypeFromTypeNode(node));
  const values = members.flatMap((member) => (member.isStringLiteral() ? [`'${member.value}'`] : []));
  if (values.length === members.length && values.length <= MAX_LISTED_VALUES)
    return values.sort().join(' | ');
  return node.getText().replaceAll('readonly ', '');
}
