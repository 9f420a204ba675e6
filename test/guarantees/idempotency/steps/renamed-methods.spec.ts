import { Injectable, type Type } from '@nestjs/common';
import { type Attempt, CurrentAttempt, Idempotent, type IdempotentOptions } from 'nestjs-distributed-lock';

import { codes, deployment, logged, SWEEP_MS } from './deployment.js';
import { told, WITH_KEYS } from './provider.js';

interface Version extends IdempotentOptions {
  readonly key?: string | ((id: string) => string);
  readonly member?: string;
}

/** Starts payment 1 on a replica with the service version `old`, leaves it unfinished, and stops that replica. */
async function deployAfter(oldName: string, old: Version = {}) {
  const { start, provider, clock } = deployment();
  const booked: string[] = [];
  function service(name: string, { key = 'payment:<0>', member = 'pay', ...options }: Version = {}): Type {
    class Service {
      async [member](id: string, attempt?: Attempt) {
        await attempt!.step('charge', { id }, () => provider.charge({}, `${id}`), WITH_KEYS);
        booked.push(`${name}.${member}`);
      }
    }
    Object.defineProperty(Service, 'name', { value: name });
    const { prototype } = Service;
    const descriptor = Object.getOwnPropertyDescriptor(prototype, member)!;
    CurrentAttempt()(prototype, member, 1);
    Idempotent(key, { recover: true, ...options })(prototype, member, descriptor);
    Object.defineProperty(prototype, member, descriptor);
    Injectable()(Service);
    return Service;
  }
  const Old = service(oldName, old);
  const { app, calls } = await start([Old]);
  provider.faults.push('timeout');
  await told(app.get(Old).pay('1'));
  calls.sweeps.stop();
  async function deploy(...services: Type[]) {
    await start(services);
    await clock.advance(3 * SWEEP_MS);
    return { booked, charges: provider.charges.length, codes: codes() };
  }
  return { service, deploy };
}

describe('a call of a class that has been renamed', () => {
  it.each<[string, Version, Version]>([
    ['the same template', { key: 'payment:<id>' }, { key: 'payment:<id>' }],
    ['a position in place of the name', { key: 'payment:<id>' }, { key: 'payment:<0>' }],
    ['a function in place of the template', {}, { key: (id) => `payment:${id}` }],
    ['the same name', { name: 'payments' }, { name: 'payments' }],
  ])('is finished by the method with %s', async (_, old, next) => {
    const { service, deploy } = await deployAfter('Billing', old);
    const others = [service('Refunds', { key: 'refund:<0>' }), service('Mails', { name: 'mails' })];
    expect(await deploy(...others, service('BillingService', next))).toEqual({
      booked: ['BillingService.pay'],
      charges: 1,
      codes: [],
    });
  });

  it('is not run by the class to which a minifier has given its name', async () => {
    const { service, deploy } = await deployAfter('a');
    const { booked } = await deploy(service('a', { key: 'refund:<0>' }), service('b'));
    expect(booked).toEqual(['b.pay']);
  });

  // The boot would reject a second method with the same template.
  const BY_FUNCTION = { key: (id: string) => `payment:${id}` };

  it.each<[string, [string, Version][]]>([
    ['has another name, and so other parameters', [['Billing', { member: 'payByWallet' }]]],
    ['shares the key on purpose', [['Wallet', { sharedKey: true }]]],
    [
      'is one of two',
      [
        ['Cards', {}],
        ['Wallet', BY_FUNCTION],
      ],
    ],
    [
      'stands beside the original, which has lost recover',
      [
        ['Billing', { recover: false }],
        ['Wallet', BY_FUNCTION],
      ],
    ],
  ])('is reported by its key, and not run by a method that %s', async (_, versions) => {
    const { service, deploy } = await deployAfter('Billing');
    const { booked } = await deploy(...versions.map((version) => service(...version)));
    expect(booked).toEqual([]);
    expect(logged.filter((line) => /^\[RECOVERY_FAILED].*"payment:1"/.test(line))).toHaveLength(1);
  });

  it('fails the boot if the old name is set as the option name, under which a retry would charge again', async () => {
    const { service, deploy } = await deployAfter('Billing');
    await expect(deploy(service('BillingService', { name: 'Billing.pay' }))).rejects.toThrow(
      /"payment:1" .* Remove name/,
    );
  });

  it('boots if the method has always had that name', async () => {
    const { service, deploy } = await deployAfter('Billing', { name: 'Billing.pay' });
    const { booked } = await deploy(service('BillingService', { name: 'Billing.pay' }));
    expect(booked).toEqual(['BillingService.pay']);
  });
});
