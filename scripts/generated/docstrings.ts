// Reads the library's docstrings as Markdown, for the API page and the list of events.
import ts from 'typescript';

import { libraryProgram, publicNames } from '../public-api.mjs';

/** The first declaration of a name that an entry point exports. */
export function declarationOf(name: string): ts.Declaration {
  const exported = publicNames().flatMap(({ names }) => names);
  const declaration = exported.find((each) => each.name === name)?.declarations[0];
  if (!declaration) throw new Error(`${name} is exported nowhere.`);
  return declaration;
}

export const typeChecker = (): ts.TypeChecker => libraryProgram().getTypeChecker();

export const nameOf = (node: ts.Declaration): string => ts.getNameOfDeclaration(node)?.getText() ?? '';

/** Whether a program may use this declaration: it is neither private nor internal. */
export function isPublic(node: ts.Declaration): boolean {
  if (ts.getCombinedModifierFlags(node) & ts.ModifierFlags.NonPublicAccessibilityModifier) return false;
  if (nameOf(node).startsWith('#')) return false;
  return !ts.getJSDocTags(node).some(({ tagName }) => tagName.text === 'internal');
}

/** The paragraphs of a declaration's docstring, without its tags. */
export function paragraphsOf(node: ts.Node): string[] {
  return paragraphsIn(ts.getJSDocCommentsAndTags(node).filter(ts.isJSDoc).at(-1)?.getText() ?? '');
}

/** The paragraphs of the docstring in this source text. Each is one line, but each item of a list has its own. */
export function paragraphsIn(source: string): string[] {
  const comment = /\/\*\*(.*?)\*\//s.exec(source)?.[1] ?? '';
  const [description = ''] = comment.replace(/^ *\* ?/gm, '').split(/(?:^|\s)@(?=[a-z]+\s)/);
  return description
    .replace(/\{@link\s+([\w.]+)\}/g, '`$1`')
    .replace(/(?<![\w/`])docs\/([\w/-]+\.md)(#[\w-]+)?/g, '[$1](../$1$2)')
    .split(/\n\s*\n/)
    .map((paragraph) => paragraph.trim().replace(/\n(?!- )\s*/g, ' '))
    .filter(Boolean);
}
