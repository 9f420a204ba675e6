import { existsSync, readFileSync } from 'node:fs';
import { dirname, join } from 'node:path';
import { documents, pathsBelow, REPOSITORY } from './repository-files.js';

describe.each(documents)('%s', (path) => {
  const text = readFileSync(join(REPOSITORY, path), 'utf8');

  it('has no link that leads nowhere', () => {
    const targets = [...text.matchAll(/\]\(([^)#\s]+)/g)].map(([, target]) => target as string);
    const here = targets.filter((target) => !/^[a-z]+:/.test(target));
    expect(here.filter((target) => !existsSync(join(REPOSITORY, dirname(path), target)))).toEqual([]);
  });

  it('has no link to a heading that is not there', () => {
    const targets = [...text.matchAll(/\]\(([^)\s:]*)#([^)\s]+)\)/g)].map(
      ([, target = '', heading = '']) =>
        [target === '' ? path : join(dirname(path), target), heading] as const,
    );
    expect(targets.filter(([target, heading]) => !headingsOf(target).includes(heading))).toEqual([]);
  });

  it('names no test that is not there', () => {
    const named = [
      ...text.matchAll(/`((?:test|bench|libs|apps|docs|scripts)\/[^`*<\s]+|[\w-]+\.spec\.ts)`/g),
    ];
    const known = ['test', 'bench', 'libs', 'apps', 'docs', 'scripts'].flatMap((top) => pathsBelow(top));
    const missing = named
      .map(([, name]) => name as string)
      .filter(
        (name) => !existsSync(join(REPOSITORY, name)) && !known.some((file) => file.endsWith(`/${name}`)),
      );
    expect(missing).toEqual([]);
  });
});

/** As GitHub and the site name them in links. */
function headingsOf(path: string): string[] {
  const headings = readFileSync(join(REPOSITORY, path), 'utf8').matchAll(/^#+ (.+)$/gm);
  return [...headings].map(([, heading = '']) =>
    heading
      .toLowerCase()
      .replace(/[^\w\s-]/g, '')
      .trim()
      .replace(/\s/g, '-'),
  );
}
