import { compileFunction } from 'node:vm';

import { transformSync } from '@swc/core';
import { buildSync } from 'esbuild';
import * as library from 'nestjs-distributed-lock';
import { LockTesting } from 'nestjs-distributed-lock/testing';

interface Billing {
  settle(invoiceId: string, amount: number): Promise<string | undefined>;
}

/** Two modules as a bundler ships them: mangled, compressed, and each with a class of the same short name. */
function minified(className: string, template: string): { new (): Billing; prototype: Billing } {
  const source = `
    const { Locked, currentLease } = require('nestjs-distributed-lock');
    class ${className} {
      @Locked('${template}', { waitMs: 0 })
      async settle(invoiceId, amount) { await undefined; return amount && currentLease()?.key; }
    }
    exports.made = ${className};
  `;
  const { code } = transformSync(source, {
    swcrc: false,
    minify: true,
    module: { type: 'commonjs' },
    jsc: {
      target: 'es2022',
      parser: { syntax: 'typescript', decorators: true },
      transform: { legacyDecorator: true },
      minify: { compress: true, mangle: { toplevel: true } },
    },
  });
  expect(code).not.toMatch(/settle\(invoiceId/);
  const exported: { made?: { new (): Billing; prototype: Billing } } = {};
  // eslint-disable-next-line @typescript-eslint/no-implied-eval -- runs what a bundler made
  new Function('require', 'exports', 'module', code)(() => library, exported, { exports: exported });
  return exported.made as { new (): Billing; prototype: Billing };
}

/** Without minifying. The parameter has the name of a top-level function, so esbuild renames it. */
function bundled(template: string): { transfer(from: string): Promise<string> } {
  const contents = `
    export function from() {}
    export class Bank {
      @library.Locked('${template}')
      async transfer(from) { return library.currentLease().key; }
    }`;
  const { outputFiles } = buildSync({
    stdin: { contents, loader: 'ts' },
    tsconfigRaw: { compilerOptions: { experimentalDecorators: true } },
    bundle: true,
    globalName: 'bundle',
    write: false,
  });
  return compileFunction(`${outputFiles[0]!.text} return new bundle.Bank();`, ['library'])(library);
}

describe('minified code', () => {
  beforeEach(() => void LockTesting.install());
  afterEach(() => LockTesting.uninstall());

  it('locks by position, and never by a class name that another class has too', async () => {
    const Billing = minified('BillingService', 'invoice:<0>');
    const Refund = minified('RefundService', 'invoice:<0>');
    expect(Billing.name).toBe(Refund.name);
    await expect(new Billing().settle('42', 7)).resolves.toBe('invoice:42');
    const release = await LockTesting.holdElsewhere('invoice:42');
    await expect(new Refund().settle('42', 7)).rejects.toMatchObject({ code: 'LOCK_TIMEOUT' });
    await expect(new Refund().settle('43', 7)).resolves.toBe('invoice:43');
    await release();
  });

  it('names a bundler as a cause of a renamed parameter, and then locks by position', async () => {
    expect(() => bundled('account:<from>')).toThrow(/There are: <from2>.*<0>.*bundler/);
    expect(await bundled('account:<0>').transfer('7')).toBe('account:7');
  });

  it('is rejected while it is loaded when a template names a parameter that was renamed', () => {
    expect(() => minified('BillingService', 'invoice:<invoiceId>')).toThrow(
      /<invoiceId>, which is no parameter of it.*a position such as <0>.*minifier/s,
    );
  });
});
