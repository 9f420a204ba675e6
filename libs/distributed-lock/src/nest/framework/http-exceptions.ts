// Lists the HTTP exceptions of the installed version of Nest, so that a rerun can restore their class. `DecoratedProviders`
// passes them to the idempotency service.

import * as common from '@nestjs/common';

export function httpExceptionClasses(): (typeof common.HttpException)[] {
  const subclasses = Object.values<unknown>(common).filter(
    (value): value is typeof common.HttpException =>
      typeof value === 'function' && value.prototype instanceof common.HttpException,
  );
  return [common.HttpException, ...subclasses];
}
