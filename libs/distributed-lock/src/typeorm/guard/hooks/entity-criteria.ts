// Lets a loaded entity serve as criteria, as in `delete(loan)` or `findBy({ loan })`. From ES2022 on, its token column is
// a class field with the value `undefined`. TypeORM would throw for that, or build a condition that matches no row.
// `guardDataSource()` puts this layer on each query builder.

import type { EntityMetadata, ObjectLiteral } from 'typeorm';

import { MethodLayer } from '../../../core/index.js';
import type { FencedEntity } from '../../fence/index.js';

type Method = (...args: unknown[]) => unknown;

/** The internal members with which a query builder turns objects into conditions. */
interface CriteriaBuilder {
  readonly expressionMap: {
    readonly mainAlias?: { readonly hasMetadata: boolean; readonly metadata: EntityMetadata };
  };
  /** Serves `where()`, `andWhere()` and `orWhere()`. */
  readonly getPredicates: Method;
  /** Serves find options, and calls itself for their relations. */
  readonly buildWhere: Method;
  /** `Brackets` get a builder of their own from it. */
  readonly createQueryBuilder: Method;
}

export class EntityCriteria {
  readonly #reads = new MethodLayer<CriteriaBuilder>({
    getPredicates: this.#predicates.bind(this),
    buildWhere: (_, build: Method, where: unknown, metadata: EntityMetadata, ...rest: unknown[]) =>
      build(this.#withoutUnsetToken(where, metadata), metadata, ...rest),
  });
  readonly #writes = new MethodLayer<CriteriaBuilder>({
    getPredicates: this.#predicates.bind(this),
    createQueryBuilder: (_, create: Method, ...args: unknown[]) => this.intercept(create(...args) as object),
  });

  constructor(private readonly entityOf: (metadata: EntityMetadata) => FencedEntity | undefined) {}

  intercept(builder: object): object {
    return ('buildWhere' in builder ? this.#reads : this.#writes).putOn(builder as CriteriaBuilder);
  }

  #predicates({ expressionMap: { mainAlias } }: CriteriaBuilder, build: Method, where: unknown): unknown {
    return build(mainAlias?.hasMetadata ? this.#withoutUnsetToken(where, mainAlias.metadata) : where);
  }

  /** In plain criteria, or without an id, an undefined token may be a mistake. Dropping it could widen a DELETE. */
  #withoutUnsetToken(where: unknown, metadata: EntityMetadata): unknown {
    const isEntity = typeof metadata.target === 'function' && where instanceof metadata.target;
    const property = isEntity && this.entityOf(metadata)?.tokenColumn.propertyName;
    if (!property || !Object.hasOwn(where, property)) return where;
    const { [property]: token, ...others } = where as ObjectLiteral;
    return token === undefined && metadata.hasId(others) ? others : where;
  }
}
