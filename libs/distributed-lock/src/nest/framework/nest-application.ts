// Finds the application that a module belongs to, and its transports. Nest lets no provider inject either.

import { NestApplicationContext, type ModulesContainer, type NestContainer } from '@nestjs/core';

import { wrapOnce } from '../../core/index.js';

/** The property of a `ModulesContainer` that has its application. Two copies of this package share it. */
const APPLICATION = Symbol.for('nestjs-distributed-lock/application');

/** The members that versions 10 to 12 of Nest have. */
interface Application {
  readonly container: NestContainer;
  /** Those of a hybrid application. */
  readonly microservices?: readonly Application[];
  /** The transport of a microservice. Nest 10 names it `server`. */
  readonly serverInstance?: object;
  readonly server?: object;
  callInitHook(): Promise<void>;
  dispose(): Promise<void>;
}

/** Call it before Nest runs `onModuleInit`. The other functions work from then on. */
export function watchApplications(): void {
  wrapOnce(
    NestApplicationContext.prototype as unknown as Application,
    'callInitHook',
    (application, call) => {
      const modules = application.container.getModules();
      if (!applicationOf(modules)) Object.defineProperty(modules, APPLICATION, { value: application });
      return call();
    },
  );
}

/** Closes the HTTP server, the gateways and the microservices, as `close()` does between its hooks. */
export async function closeTransports(modules: ModulesContainer): Promise<void> {
  await applicationOf(modules)?.dispose();
}

/** The servers of the application's microservices. */
export function messageServersOf(modules: ModulesContainer): object[] {
  const application = applicationOf(modules);
  const microservices = application ? (application.microservices ?? [application]) : [];
  return microservices.flatMap(({ serverInstance, server }) => serverInstance ?? server ?? []);
}

function applicationOf(modules: ModulesContainer): Application | undefined {
  return Reflect.get(modules, APPLICATION) as Application | undefined;
}
