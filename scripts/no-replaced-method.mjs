// An ESLint rule that reports a function which is put on an object of another package. It reads types, so it also finds one
// that comes from a variable or a call. Its options are the names of the properties that a file may set.

import ts from 'typescript';

/** @typedef {import('estree').Node} Node */

const SETTERS = /^(?:Reflect\.set|(?:Object|Reflect)\.defineProperty|Object\.(?:assign|defineProperties))$/;
/** Callbacks, such as `onQuery`. */
const CALLBACK = /^on[A-Z]/;
const NEW_OBJECT = /^(?:\{|Object\.create\()/;

/** @type {import('eslint').Rule.RuleModule} */
export const noReplacedMethod = {
  meta: {
    schema: { type: 'array', items: { type: 'string' } },
    messages: {
      replaced:
        'Wrap {{name}} with wrapMethod() of the core. An assigned function hides later patches of the class.',
    },
  },
  create(context) {
    const { sourceCode, options: allowed } = context;
    /** @type {ts.TypeChecker} */
    const checker = sourceCode.parserServices.program.getTypeChecker();
    /** @type {(node: Node) => ts.Type} */
    const typeOf = (node) => sourceCode.parserServices.getTypeAtLocation(node);
    /** @param {Node} node */
    const nameOf = (node) => sourceCode.getText(node).replaceAll("'", '');
    /** @param {ts.Type} descriptor */
    const valueOf = (descriptor) => membersOf(descriptor).get('value');

    /** @param {ts.Type} type */
    function membersOf(type) {
      return new Map(
        type.getProperties().map((one) => [checker.symbolToString(one), checker.getTypeOfSymbol(one)]),
      );
    }

    /** @param {Node} object */
    function isOurs(object) {
      const type = typeOf(object).getSymbol()?.valueDeclaration;
      const isOfOurClass = type && ts.isClassDeclaration(type) && !type.getSourceFile().isDeclarationFile;
      return isOfOurClass || NEW_OBJECT.test(nameOf(object));
    }

    /** @type {(node: Node, name: string, value: ts.Type | undefined) => void} */
    const check = (node, name, value) => {
      if (CALLBACK.test(name) || allowed.includes(name) || isOurs(node)) return;
      if (value?.getNonNullableType().getCallSignatures().length)
        context.report({ node, messageId: 'replaced', data: { name } });
    };

    return {
      AssignmentExpression({ left, right }) {
        if (left.type === 'MemberExpression') check(left.object, nameOf(left.property), typeOf(right));
      },
      CallExpression({ callee, arguments: [target, ...rest] }) {
        const setter = nameOf(callee);
        if (!target || !SETTERS.test(setter)) return;
        /** @param {ts.Type} type */
        const assigned = (type) => (setter.includes('define') ? valueOf(type) : type);
        const [key, value] = rest;
        if (/assign|Properties/.test(setter))
          for (const [name, type] of rest.flatMap((one) => [...membersOf(typeOf(one))]))
            check(target, name, assigned(type));
        else if (key && value) check(target, nameOf(key), assigned(typeOf(value)));
      },
    };
  },
};
