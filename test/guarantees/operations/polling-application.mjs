// An application whose shutdown does work, and waits for a loop that only its boot starts.
import { Module } from '@nestjs/common';
import { DistributedLockModule } from 'nestjs-distributed-lock';

const loop = Promise.withResolvers();
const poller = {
  onApplicationBootstrap: () => loop.resolve(),
  onModuleDestroy: () => (console.log('flushed'), loop.promise),
};

export class AppModule {}

Module({
  imports: [DistributedLockModule.forRoot({ store: 'memory:' })],
  providers: [{ provide: 'poller', useValue: poller }],
})(AppModule);
