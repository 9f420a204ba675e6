// What the Swagger page says about the tenant header and the invoice id. The examples are from the sample invoices.
import { applyDecorators } from '@nestjs/common';
import { ApiHeader, ApiNotFoundResponse, ApiParam, ApiTags, ApiUnauthorizedResponse } from '@nestjs/swagger';

export function ApiTenant(): ClassDecorator {
  return applyDecorators(
    ApiTags('Invoices'),
    ApiHeader({
      name: 'X-Tenant',
      required: true,
      description: 'Stands for a login. Percent-encode letters outside ASCII.',
      schema: { type: 'string', example: 'Gulf Trading Co.' },
    }),
    ApiUnauthorizedResponse({ description: 'X-Tenant is missing.' }),
  );
}

export function ApiInvoiceId(): MethodDecorator {
  return applyDecorators(
    ApiParam({ name: 'id', example: 'GTC/2025/0003' }),
    ApiNotFoundResponse({ description: 'The tenant has no such invoice.' }),
  );
}
