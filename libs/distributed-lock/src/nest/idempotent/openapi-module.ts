// Describes the decorated routes of an application to `@nestjs/swagger`. `DistributedLockModule` imports it.

import { Inject, Module } from '@nestjs/common';
import { InitializeOnPreviewAllowlist, ModulesContainer } from '@nestjs/core';

import { chainOf } from '../methods/method-source.js';
import { describeRoutes } from './openapi.js';

/** It is a module of its own, so that Nest's preview mode can create it without opening a store. */
@Module({})
export class LockOpenApiModule {
  constructor(@Inject(ModulesContainer) modules: ModulesContainer) {
    for (const { controllers } of modules.values())
      for (const { metatype } of controllers.values()) chainOf(metatype?.prototype).forEach(describeRoutes);
  }
}

InitializeOnPreviewAllowlist.add(LockOpenApiModule);
