// Tests the boot errors for keys that cannot work, and checks that following their advice fixes the key.
import { Injectable, type Type } from '@nestjs/common';
import { NestFactory } from '@nestjs/core';
import { Test, type TestingModule } from '@nestjs/testing';
import { currentLease, DistributedLockModule, Idempotent, Locked } from 'nestjs-distributed-lock';

let app: TestingModule | undefined;
let warnings: string[];
afterEach(async () => {
  await app?.close();
  app = undefined;
});

async function boot<T>(service: Type<T>): Promise<T> {
  warnings = [];
  const warn = (line: string) => void warnings.push(line);
  const module = await Test.createTestingModule({
    imports: [DistributedLockModule.forRoot({ store: 'memory:' })],
    providers: [service],
  })
    .setLogger({ log: () => undefined, warn, error: warn })
    .compile();
  app = await module.init();
  return app.get(service);
}

describe('a key that names a property of a destructured parameter', () => {
  function invoicesWith(template: string) {
    @Injectable()
    class Invoices {
      @Locked(template)
      async settle(
        _by: string,
        { invoiceId, shop: { id: shopId } = { id: 'main' } }: { invoiceId: string; shop?: { id: string } },
      ) {
        return { key: currentLease()?.key, invoiceId, shopId };
      }
    }
    return Invoices;
  }

  function errorOf(template: string): string {
    try {
      return `accepted ${invoicesWith(template).name}`;
    } catch (error) {
      return (error as Error).message;
    }
  }

  it.each([
    ['invoice:<invoiceId>', '<1.invoiceId>', 'invoice:7'],
    ['shop:<shopId>', '<1.shop.id>', 'shop:main'],
    ['shop:<shop.id>', '<1.shop.id>', 'shop:main'],
  ])('%s is rejected with the advice %s, which works', async (template, advice, key) => {
    expect(errorOf(template)).toContain(`Write ${advice}.`);
    const invoices = await boot(invoicesWith(template.replace(/<.*>/, advice)));
    expect(await invoices.settle('me', { invoiceId: '7' })).toMatchObject({ key });
  });

  it('lists those properties for an unknown name', () => {
    expect(errorOf('invoice:<number>')).toContain('There are: <_by>, <1.invoiceId>, <1.shop.id>.');
  });

  it('gets that advice if it is written as a route parameter', async () => {
    await expect(boot(invoicesWith('invoices/:invoiceId'))).rejects.toThrow(
      /looks like a placeholder.* Write 'invoices\/<1\.invoiceId>'\.$/,
    );
  });
});

describe('a Date in a key', () => {
  it('rejects the call, and advises a key function', async () => {
    @Injectable()
    class Reports {
      @Locked('report:<shop>:<day>')
      async build(shop: string, day: Date) {
        return [shop, day];
      }

      @Idempotent('order:<0.id>:<0.day>')
      async order(_order: { id: string; day: Date }) {}
    }
    const reports = await boot(Reports);
    await expect(reports.build('a', new Date())).rejects.toThrow(
      /Reports\.build: <day> is a Date.* Use a key function/,
    );
    await expect(reports.order({ id: '7', day: new Date() })).rejects.toThrow(
      /Reports\.order: <0\.day> is a Date/,
    );
  });

  it('gives one lock per day with the advised function', async () => {
    @Injectable()
    class Reports {
      @Locked((day: Date) => `report:${day.toISOString().slice(0, 10)}`)
      async build(_day: Date) {
        return currentLease()?.key;
      }
    }
    const reports = await boot(Reports);
    const keys = [await reports.build(new Date(0)), await reports.build(new Date(5_000))];
    expect({ keys, warnings }).toEqual({ keys: ['report:1970-01-01', 'report:1970-01-01'], warnings: [] });
  });
});

it('the boot logs no module twice', async () => {
  const lines: string[] = [];
  const ignore = () => undefined;
  const logger = { log: (line: string) => lines.push(line), warn: ignore, error: ignore };
  const root = DistributedLockModule.forRoot({ store: 'memory:' });
  const context = await NestFactory.createApplicationContext(root, { logger, abortOnError: false });
  await context.close();
  const modules = lines.filter((line) => line.endsWith('dependencies initialized'));
  expect(modules.filter((line) => line.includes('Shutdown'))).toHaveLength(2);
  expect(modules).toEqual([...new Set(modules)]);
});
