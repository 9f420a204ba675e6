// Runs "A serializer on a replay" of docs/idempotency/routes.md with Nest's schema serializer.
import {
  type ArgumentsHost,
  Controller,
  Post,
  SerializeOptions,
  StandardSchemaSerializerInterceptor,
  UseInterceptors,
} from '@nestjs/common';

import { Applications, OF_ANN } from '../../nest/routes/applications.js';
import { exportsOf } from '../idempotency/payments/recipe-files.js';

function validate(order: unknown) {
  const { createdAt } = order as { createdAt: unknown };
  return createdAt instanceof Date ? { value: { createdAt } } : { issues: [{ message: 'expected a date' }] };
}

@Controller()
@UseInterceptors(StandardSchemaSerializerInterceptor)
@SerializeOptions({ schema: { '~standard': { version: 1, vendor: 'test', validate } } })
class Orders {
  @Post('good')
  async good() {
    return { createdAt: new Date(), secret: 'hidden' };
  }

  @Post('broken')
  async broken() {
    return { secret: 'hidden' };
  }
}

describe.each(['Express', 'Fastify'] as const)('a serializer that throws, on %s', (adapter) => {
  const apps = new Applications(adapter);

  it.each([
    { path: '/good', status: 201, caught: 1, reported: 0 },
    { path: '/broken', status: 500, caught: 2, reported: 2 },
  ])('is reported $reported times for $path and its retry', async ({ path, status, ...expected }) => {
    const { unlessReplayed } = await exportsOf('docs/idempotency/routes.md');
    const counts = { caught: 0, reported: 0 };
    const filter = {
      catch(_error: unknown, host: ArgumentsHost) {
        counts.caught += 1;
        host.switchToHttp().getResponse().status(500).send({});
        unlessReplayed(host, () => (counts.reported += 1));
      },
    };
    const app = await apps.start([Orders], { configure: (nest) => nest.useGlobalFilters(filter) });
    const [first, retry] = await app.twice(path, OF_ANN);
    await app.close();
    expect(retry).toMatchObject({ status, text: first.text, headers: { 'idempotent-replayed': 'true' } });
    expect(retry.text).not.toContain('hidden');
    expect(counts).toEqual(expected);
  });
});
