import ts from 'typescript';

import { publicNames } from '../../scripts/public-api.mjs';
import { namesWithoutExample } from './docstring-examples.js';
import { describeGeneratedFiles, SLOW } from './generated-files.js';

describeGeneratedFiles(SLOW);

it('each public function, class and constant has an example in its docstring', () => {
  expect(namesWithoutExample()).toEqual([]);
});

it('the docstrings of public names link only to public names and to their members', () => {
  const names = publicNames().flatMap((entry) => entry.names);
  const nodes = names
    .flatMap(({ declarations }) => declarations)
    .flatMap((node): readonly ts.NamedDeclaration[] =>
      ts.isClassLike(node) || ts.isInterfaceDeclaration(node) ? [node, ...node.members] : [node],
    )
    .map((node) => ({
      name: node.name?.getText() ?? '',
      text: ts
        .getJSDocCommentsAndTags(node)
        .map((doc) => doc.getText())
        .join(),
    }))
    .filter(({ name, text }) => !name.startsWith('#') && !text.includes('@internal'));
  const known = new Set([...names, ...nodes].map(({ name }) => name));
  const links = nodes.flatMap(({ name, text }) =>
    [...text.matchAll(/\{@link (\w+)/g)].map(([, to]) => ({ name, to: to! })),
  );
  expect(links.length).toBeGreaterThan(50);
  expect(links.filter(({ to }) => !known.has(to))).toEqual([]);
});
