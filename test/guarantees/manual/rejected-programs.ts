// The correct programs that docs/fencing/early-reads.md says the guard rejects, each with the advised fix.
import { Injectable, NotFoundException } from '@nestjs/common';
import { Locked } from 'nestjs-distributed-lock';
import { EntityManager } from 'typeorm';

@Injectable()
export class EarlyOrders {
  constructor(private readonly manager: EntityManager) {}

  async order(id: number) {
    const product = await this.manager.findOneBy('Product', { id });
    if (!product) throw new NotFoundException();
    await this.markSold(id);
  }

  @Locked('product:<id>')
  async markSold(id: number) {
    await this.manager.update('Product', { id }, { lastSoldAt: new Date() });
  }
}

@Injectable()
export class Orders {
  constructor(private readonly manager: EntityManager) {}

  @Locked('product:<id>')
  async order(id: number) {
    const product = await this.manager.findOneBy('Product', { id });
    if (!product) throw new NotFoundException();
    await this.manager.update('Product', { id }, { lastSoldAt: new Date() });
  }
}

@Injectable()
export class EarlyCatalogue {
  constructor(private readonly manager: EntityManager) {}

  async publish(id: number) {
    const product = await this.manager.findOneBy('Product', { id });
    if (!product) throw new NotFoundException();
    await this.setStatus(id, 'PUBLISHING');
    await this.setStatus(id, 'PUBLISHED');
  }

  @Locked('product:<id>')
  async setStatus(id: number, status: string) {
    await this.manager.update('Product', { id }, { status });
  }
}

@Injectable()
export class Catalogue {
  constructor(private readonly manager: EntityManager) {}

  @Locked('product:<id>')
  async publish(id: number) {
    const product = await this.manager.findOneBy('Product', { id });
    if (!product) throw new NotFoundException();
    await this.manager.update('Product', { id }, { status: 'PUBLISHING' });
    await this.manager.update('Product', { id }, { status: 'PUBLISHED' });
  }
}
