import {
  createParamDecorator,
  Inject,
  Injectable,
  UseGuards,
  type ExecutionContext,
  type Type,
} from '@nestjs/common';
import { Idempotent, Locked } from 'nestjs-distributed-lock';

import { Calls } from '../idempotent/http-adapters.js';

export interface Order {
  readonly id: string;
  readonly cents: number;
}

@Injectable()
export class Billing {
  constructor(readonly calls: Calls) {}

  charge({ cents }: Order) {
    return this.calls.run((run) => ({ run, cents }));
  }

  @Idempotent()
  async subscribe(_order: Order) {
    return this.calls.run((run) => ({ run }));
  }

  @Idempotent('payment:<0>')
  async settle(_id: string) {
    return this.calls.run((run) => ({ run }));
  }

  @Idempotent('statement:<0>', { caller: 'anybody' })
  async share(_id: string) {
    return this.calls.run((run) => ({ run }));
  }
}

/** How the same handlers are declared on one transport. */
export interface Binding {
  readonly type: ClassDecorator;
  readonly handler: (name: string) => MethodDecorator;
  readonly payload: () => ParameterDecorator;
  /** Where a guard puts the user, and the token that it reads: `<user>.<issued at>`. */
  readonly login: (context: ExecutionContext) => readonly [holder: object, token: unknown];
  readonly present?: (receipt: object) => object;
}

export function shopFor({
  type,
  handler,
  payload,
  login,
  present = (receipt) => receipt,
}: Binding): Type<object> {
  const CurrentUser = createParamDecorator((_: unknown, context): unknown =>
    Reflect.get(login(context)[0], 'user'),
  );
  const canActivate = (context: ExecutionContext) => {
    const [holder, token] = login(context);
    const [name, iat] = typeof token === 'string' ? token.split('.') : [];
    if (name) Object.assign(holder, { user: { name, iat } });
    return true;
  };

  @type
  @UseGuards({ canActivate })
  class Shop {
    constructor(@Inject(Billing) private readonly billing: Billing) {}

    @handler('pay')
    @Idempotent({ required: true })
    @Locked('invoice:<order.id>', { waitMs: 0 })
    async pay(@payload() order: Order, @CurrentUser() _user: unknown) {
      return present(await this.billing.charge(order));
    }

    @handler('optional')
    @Idempotent({ required: false })
    async optional(@payload() order: Order) {
      return this.billing.charge(order);
    }

    @handler('book')
    @Idempotent('booking:<order.id>')
    async book(@payload() order: Order, @CurrentUser() _user: unknown) {
      return this.billing.charge(order);
    }

    @handler('subscribe')
    async subscribe(@payload() order: Order) {
      return this.billing.subscribe(order);
    }

    @handler('settle')
    async settle(@payload() order: Order) {
      return this.billing.settle(order.id);
    }

    @handler('share')
    async share(@payload() order: Order) {
      return this.billing.share(order.id);
    }
  }
  return Shop;
}
