// Makes the manual's table of tested versions, and the source file from which messages name them.
import { INTEGRATED_PACKAGES, testedVersions } from '../tested-versions.mjs';

const NAMED_IN_MESSAGES = [
  '@golevelup/nestjs-rabbitmq',
  '@nestjs/bullmq',
  '@nestjs/core',
  'bull',
  'bullmq',
  'pg',
  'typeorm',
];

export function versionRows(): string[][] {
  const rows = Object.entries(INTEGRATED_PACKAGES).flatMap(([kind, names]) =>
    names.map((name, i) => [i === 0 ? kind : '', `\`${name}\``, testedVersions(name).join(', ')]),
  );
  return [['Kind', 'Package', 'Tested versions'], ...rows];
}

export function versionsSource(): string {
  const anyOf = new Intl.ListFormat('en-GB', { type: 'disjunction' });
  const entries = NAMED_IN_MESSAGES.map((name) => {
    const key = /^\w+$/.test(name) ? name : `'${name}'`;
    return `  ${key}: '${anyOf.format(testedVersions(name))}',\n`;
  });
  return `// \`npm run generate versions\` writes this file, from the lock files and test/packages/other-versions.json.

/** The versions that a message may advise, by package. */
export const TESTED_VERSIONS = {
${entries.join('')}};
`;
}
