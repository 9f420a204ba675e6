import { runInNewContext } from 'node:vm';

import { transformSync } from '@swc/core';
import ts from 'typescript';

import { startsWithOneCall } from './delegation.js';

const COMPILERS = (['ES2016', 'ES2017', 'ES2021'] as const).flatMap((target) => [
  {
    name: `tsc for ${target}`,
    compile: (code: string) => ts.transpile(code, { target: ts.ScriptTarget[target] }),
  },
  {
    name: `swc for ${target}`,
    compile: (code: string) =>
      transformSync(code, { swcrc: false, jsc: { target: target.toLowerCase() as Lowercase<typeof target> } })
        .code,
  },
]);

const DELEGATING = [
  '(id) { return this.billing.pay(id); }',
  '(id) { const receipt = await this.billing.pay(id); return present(receipt); }',
  '(...args) { return this.billing.pay(...args); }',
  '(id, options = {}) { return this.billing.pay(id, options); }',
  '(body) { const receipt = await this.billing.pay(body.invoice?.id ?? 0); return present(receipt); }',
  '(body, user) { return this.billing.pay({ ...body, user }); }',
  '(id) { if (!id) throw new Error("no id"); return this.billing.pay(`${id}`); }',
];

const WITH_EFFECTS = [
  '(id) { return Promise.all([charge(), pay(id)]); }',
  '(id) { this._charges = 1; return pay(id); }',
  '(id) { Object.assign(this.account, { id }); return pay(id); }',
  '(id, receipt = charge()) { return pay(id); }',
  '(id) { const rate = this.rate ?? (await load()); return Promise.all([charge(rate), pay(id)]); }',
  '(id) { const first = async () => { await charge(); }; return Promise.all([first(), pay(id)]); }',
  '(id) { const charged = new Promise((done) => charge(done)); await pay(id); return charged; }',
  '(id) { return pay(`${id}:${charge()}`); }',
  '(...args) { return original.apply(this, args); }',
  '(id) { return await original.call(this, id); }',
  '(...args) { return original(...args); }',
];

describe.each(COMPILERS)('a method compiled by $name', ({ compile }) => {
  const delegates = (method: string) =>
    startsWithOneCall(
      String(runInNewContext(`${compile(`class A { async run${method} }`)}; A.prototype.run`)),
    );

  it('is recognized if it only delegates', () => {
    expect(DELEGATING.filter((method) => !delegates(method))).toEqual([]);
  });

  it('counts as started if it has another effect', () => {
    expect(WITH_EFFECTS.filter(delegates)).toEqual([]);
  });
});
