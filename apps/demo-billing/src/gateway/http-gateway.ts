// The client of the gateway at GATEWAY_URL. `GatewayModule` provides it as the `PayoutGateway`.
import {
  ChargeRejectedError,
  GatewayUnreachableError,
  PayoutGateway,
  StaleTokenError,
  type ChargeRequest,
} from './payout-gateway.js';

export class HttpGateway extends PayoutGateway {
  constructor(
    private readonly url: string,
    private readonly timeoutMs: number,
  ) {
    super();
  }

  async send(charge: ChargeRequest): Promise<void> {
    // JSON numbers are floats, so the amount travels as text.
    const { status, text } = await this.#post('/charges', {
      ...charge,
      amountMinor: String(charge.amountMinor),
    });
    if (status === 409) throw new StaleTokenError(`Invoice ${charge.invoiceId}: ${text}`);
    if (status >= 400 && status < 500) throw new ChargeRejectedError(`Invoice ${charge.invoiceId}: ${text}`);
    if (status >= 500) throw new GatewayUnreachableError(`The gateway responded with ${status}.`);
  }

  async #post(path: string, body: object): Promise<{ status: number; text: string }> {
    try {
      const response = await fetch(`${this.url}${path}`, {
        method: 'POST',
        headers: { 'content-type': 'application/json' },
        body: JSON.stringify(body),
        signal: AbortSignal.timeout(this.timeoutMs),
      });
      return { status: response.status, text: await response.text() };
    } catch (cause) {
      throw new GatewayUnreachableError(
        'The gateway did not respond: whether the money has moved is unknown. Retry with the same idempotency key.',
        { cause },
      );
    }
  }
}
