// Which handlers of `@golevelup/nestjs-rabbitmq` the boot takes for those that requeue each error. It needs no broker.
// test/guarantees/idempotency/messages/stopped-messages.full.spec.ts sends the messages.

import {
  AmqpConnection,
  AmqpConnectionManager,
  MessageHandlerErrorBehavior,
  RabbitRPC,
  RabbitSubscribe,
  type RabbitMQConfig,
} from '@golevelup/nestjs-rabbitmq';
import { Test } from '@nestjs/testing';
import { Idempotent } from 'nestjs-distributed-lock';
import { LockTesting } from 'nestjs-distributed-lock/testing';

const queue = 'invoices';
const errorHandler = () => undefined;

async function boot(Consumer: MethodDecorator, config: Partial<RabbitMQConfig> = {}): Promise<void> {
  class Invoices {
    @Consumer
    @Idempotent('booking:<invoice.id>')
    async book(invoice: { id: string }) {
      return this.numberOf(invoice);
    }

    numberOf({ id }: { id: string }) {
      return `R-${id}`;
    }
  }
  const useValue = new AmqpConnectionManager();
  useValue.addConnection(new AmqpConnection({ uri: 'amqp://127.0.0.1', ...config })); // it connects only in init()
  const app = await Test.createTestingModule({
    imports: [LockTesting.module({ idempotency: { defaults: { onCrash: 'stop' } } })],
    providers: [Invoices, { provide: AmqpConnectionManager, useValue }],
  }).compile();
  app.useLogger(false);
  await app.init();
  await app.close();
}

describe('a handler whose call can stop', () => {
  it('fails the boot with the defaults, also if its class has other methods', async () => {
    await expect(boot(RabbitSubscribe({ queue }))).rejects.toThrow('requeued without end');
  });

  it.each<[string, ...Parameters<typeof boot>]>([
    ['an error handler', RabbitSubscribe({ queue, errorHandler }), {}],
    ['NACK', RabbitSubscribe({ queue, errorBehavior: MessageHandlerErrorBehavior.NACK }), {}],
    [
      "the connection's error handler for RPC",
      RabbitRPC({ queue }),
      { defaultRpcErrorHandler: errorHandler },
    ],
  ])('boots with %s', async (_, Consumer, config) => {
    await expect(boot(Consumer, config)).resolves.toBeUndefined();
  });
});
