import { Controller, Param, Post } from '@nestjs/common';
import { NestFactory } from '@nestjs/core';
import { DocumentBuilder, SwaggerModule } from '@nestjs/swagger';
import { DistributedLockModule, Idempotent, Locked, memoryStore } from 'nestjs-distributed-lock';

async function build(preview: boolean) {
  @Controller()
  class Payments {
    @Post(':id')
    @Idempotent({ caller: 'anybody' })
    @Locked('invoice:<0>')
    async pay(@Param('id') _id: string) {}
  }
  const store = jest.fn(memoryStore);
  const imports = [DistributedLockModule.forRoot({ store, idempotency: { store: 'memory:' } })];
  const root = { module: class App {}, imports, controllers: [Payments] };
  const app = await NestFactory.create(root, { preview, logger: false, abortOnError: false });
  const document = JSON.stringify(SwaggerModule.createDocument(app, new DocumentBuilder().build()));
  await app.close();
  return { document, openedStores: store.mock.calls.length };
}

it("Nest's preview mode gives the same OpenAPI document, and opens no store", async () => {
  const { document } = await build(false);
  expect(document).toMatch(/Idempotency-Key.*"423"/);
  expect(await build(true)).toEqual({ document, openedStores: 0 });
});
