import type { Type } from '@nestjs/common';
import { Test } from '@nestjs/testing';

import { ScriptedStore } from '../../test/scripted-store.js';
import { LockService } from '../locks/index.js';
import { systemClock, type LockStore } from '../core/index.js';
import { memoryStore } from '../stores/memory/index.js';
import { DistributedLockModule } from '../module/index.js';
import { Locked } from '../nest/index.js';

class Jobs {
  @Locked('tenant:<id>', { permits: 5 })
  async run(id: string): Promise<string> {
    return id;
  }
}

class OtherJobs {
  @Locked('tenant:<tenant>', { permits: 4 })
  async run(tenant: string): Promise<string> {
    return tenant;
  }
}

async function boot(providers: readonly Type[], store: LockStore = memoryStore()) {
  const module = Test.createTestingModule({
    imports: [DistributedLockModule.forRoot({ store })],
    providers: [...providers],
  });
  return (await module.compile()).init();
}

describe('methods with permits', () => {
  it('run, and raise no fence', async () => {
    const app = await boot([Jobs]);
    expect(await app.get(Jobs).run('7')).toBe('7');
    app
      .get(LockService)
      .fences.add({ raise: () => Promise.reject(new Error('told')), guards: () => ['Tenant'] });
    expect(await app.get(Jobs).run('7')).toBe('7');
    await app.close();
  });

  it('are rejected at boot where the store has no permits', async () => {
    await expect(boot([Jobs], new ScriptedStore(systemClock))).rejects.toThrow(
      '@Locked on Jobs.run: A scripted store has no permits: it allows one call at a time.',
    );
  });

  it('are rejected at boot when two of them share a key with different numbers of permits', async () => {
    await expect(boot([Jobs, OtherJobs])).rejects.toThrow(
      "@Locked on OtherJobs.run has 4 permits, and on Jobs.run 5, for the same key 'tenant:<tenant>'.",
    );
  });
});
