import { existsSync, readFileSync } from 'node:fs';
import { dirname, join } from 'node:path';
import ts from 'typescript';
import { documents, pathsBelow, REPOSITORY } from './repository-files.js';

const known = ['test', 'bench', 'libs', 'apps', 'docs', 'scripts'].flatMap((top) => pathsBelow(top));

describe.each(documents)('%s', (path) => {
  const text = readFileSync(join(REPOSITORY, path), 'utf8');

  it('has no link that leads nowhere', () => {
    const prose = text.replace(/^```.*?^```$/gms, ''); // `handlers[kind](id)` is no link
    const targets = [...prose.matchAll(/\]\(([^)#\s]+)/g)].map(([, target]) => target as string);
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
      ...text.matchAll(/`((?:test|bench|libs|apps|docs|scripts)\/[^`*<\s]+|\w[\w.-]*\.spec\.ts)`/g),
    ];
    const missing = named
      .map(([, name]) => name as string)
      .filter(
        (name) => !existsSync(join(REPOSITORY, name)) && !known.some((file) => file.endsWith(`/${name}`)),
      );
    expect(missing).toEqual([]);
  });
});

describe('the pages that messages and docstrings cite', () => {
  const IN_THE_PACKAGE = 'node_modules/nestjs-distributed-lock/';
  const sources = pathsBelow('libs/distributed-lock/src').filter(
    (path) => path.endsWith('.ts') && !path.endsWith('spec.ts'),
  );

  it('have their path in the package if a message cites them', () => {
    const citations = sources.flatMap((source) =>
      stringsOf(source).flatMap((text) => citationsIn(text, source)),
    );
    expect(citations.length).toBeGreaterThan(0);
    expect(citations.filter(({ folder }) => folder !== IN_THE_PACKAGE)).toEqual([]);
  });

  it('exist, and have the cited heading', () => {
    const citations = sources.flatMap((source) =>
      citationsIn(readFileSync(join(REPOSITORY, source), 'utf8'), source),
    );
    const missing = citations.filter(
      ({ page, heading }) => !isPage(page) || (heading !== undefined && !anchorsOf(page).includes(heading)),
    );
    expect(missing).toEqual([]);
  });
});

it("lists each page of the manual in the site's sidebar", () => {
  const config = readFileSync(join(REPOSITORY, 'docs/.vitepress/config.mts'), 'utf8');
  const listed = [...config.matchAll(/page\('[^']+', '(\/(?!adr)[^']+)'\)/g)].map(
    ([, link = '']) => `docs${link.replace(/\/$/, '/index')}.md`,
  );
  expect(new Set(listed)).toEqual(new Set(documents.filter((path) => /^docs\/(?!adr\/)\w+\//.test(path))));
});

/** A design decision may be cited by its number alone. */
function isPage(path: string): boolean {
  return /^docs\/adr\/\d+$/.test(path)
    ? known.some((file) => file.startsWith(`${path}-`))
    : existsSync(join(REPOSITORY, path));
}

/** The string and template literals of a source file. Empty if the file never mentions `docs/`. */
function stringsOf(path: string): string[] {
  const code = readFileSync(join(REPOSITORY, path), 'utf8');
  const texts: string[] = [];
  const visit = (node: ts.Node): void => {
    if (ts.isStringLiteral(node) || ts.isTemplateLiteralToken(node)) texts.push(node.text);
    ts.forEachChild(node, visit);
  };
  if (code.includes('docs/')) visit(ts.createSourceFile(path, code, ts.ScriptTarget.Latest));
  return texts;
}

function citationsIn(text: string, source: string) {
  return [...text.matchAll(/([\w/-]*?)(docs\/[\w/-]+(?:\.md)?)(?:#([\w-]+))?/g)].map(
    ([, folder, page = '', heading]) => ({ source, folder, page, heading }),
  );
}

function anchorsOf(path: string): string[] {
  const explicit = readFileSync(join(REPOSITORY, path), 'utf8').matchAll(/<a id="([\w-]+)">/g);
  return [...headingsOf(path), ...[...explicit].map(([, id = '']) => id)];
}

/** The link anchors of a page's headings, as GitHub and the documentation site generate them. */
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
