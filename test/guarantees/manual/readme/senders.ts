// Sends payments to the README's application through its queues, and finds out what has become of each.
import { connect } from 'amqplib';
import { Queue, QueueEvents } from 'bullmq';

import { until } from '../../../support/eventually.js';
import type { Deployment } from './deployment.js';
import { type Payment, queueOptionsOf, type Receipt } from './protocol.js';

/** Its jobs have BullMQ's default of one attempt, so that no retry hides a failure. */
export async function bullMqSender({ variables }: Deployment) {
  const options = { connection: { url: variables.BULLMQ_URL } };
  const queue = new Queue(variables.LOCK_NAMESPACE, options);
  const events = new QueueEvents(variables.LOCK_NAMESPACE, options);
  for (const emitter of [queue, events]) emitter.setMaxListeners(0);
  await events.waitUntilReady();
  return {
    async send(payment: Payment & { afterSigtermMs?: number }): Promise<Receipt> {
      const job = await queue.add('payment', payment);
      return job.waitUntilFinished(events).then(
        ({ id }) => ({ id }),
        ({ message }) => ({ failure: `job ${job.id}: ${message}` }),
      );
    },
    stop: async () => void (await Promise.all([queue.close(), events.close()])),
  };
}

export async function rabbitMqSender({ variables, replicas }: Deployment) {
  const queue = variables.LOCK_NAMESPACE;
  const connection = await connect(variables.RABBITMQ_URL!);
  const channel = await connection.createChannel();
  const deadLetters = new Set<string>();
  const { queue: deadQueue } = await channel.assertQueue(queueOptionsOf(queue).deadLetterRoutingKey);
  await channel.consume(deadQueue, (message) => deadLetters.add(message?.properties.messageId), {
    noAck: true,
  });
  let sent = 0;
  return {
    async send(payment: Payment): Promise<Receipt> {
      const messageId = String((sent += 1));
      const packet = { pattern: 'payment', data: { ...payment, messageId } };
      channel.sendToQueue(queue, Buffer.from(JSON.stringify(packet)), { messageId });
      const handled = () =>
        replicas.flatMap(({ reports }) => reports).find((report) => report.handled?.messageId === messageId)
          ?.handled;
      await until(
        `message ${messageId} is handled or dead-lettered`,
        () => !!handled() || deadLetters.has(messageId),
      );
      return handled() ?? { failure: `message ${messageId} is dead-lettered` };
    },
    stop: () => connection.close(),
  };
}
