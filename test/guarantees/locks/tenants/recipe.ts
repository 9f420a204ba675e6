// Loads the files of the recipe in docs/reference/tenant-databases.md, as the page shows them.
import type { Type } from '@nestjs/common';
import ts from 'typescript';

import { stepsOf } from '../../../architecture/document-code.js';

export interface Tenants {
  run<T>(name: string, work: () => T | Promise<T>): Promise<T>;
  database(): object;
  close(name: string): Promise<void>;
}

export interface Invoices {
  markPaid(id: string): Promise<boolean>;
}

export interface Recipe {
  readonly TenantsModule: Type;
  readonly Tenants: Type<Tenants>;
  readonly Invoices: Type<Invoices>;
  readonly InvoiceJobs: Type;
}

const compilerOptions = {
  module: ts.ModuleKind.CommonJS,
  target: ts.ScriptTarget.ES2021,
  esModuleInterop: true,
  experimentalDecorators: true,
  emitDecoratorMetadata: true,
};

/** Each call makes new classes, as a replica has. @param folder its files replace those of `src` */
export function loadRecipe(folder: string): Recipe {
  const files = new Map(
    stepsOf('docs/reference/tenant-databases.md')
      .flat()
      .map(({ name, code }) => [name, code]),
  );
  const loaded = new Map<string, object>();
  const load = (path: string): unknown => {
    if (!path.startsWith('./')) return jest.requireActual(path);
    if (loaded.has(path)) return loaded.get(path);
    const name = path.slice(2).replace(/js$/, 'ts');
    const { outputText } = ts.transpileModule(files.get(`${folder}/${name}`) ?? files.get(`src/${name}`)!, {
      compilerOptions,
    });
    const exported = {};
    loaded.set(path, exported);
    // eslint-disable-next-line @typescript-eslint/no-implied-eval -- the code must share Jest's globals and modules
    Reflect.apply(new Function('exports', 'require', outputText), undefined, [exported, load]);
    return exported;
  };
  for (const path of ['./tenants.module.js', './invoice-jobs.js']) load(path);
  return Object.assign({}, ...loaded.values()) as Recipe;
}
