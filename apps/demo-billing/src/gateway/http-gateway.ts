// The client of the gateway at GATEWAY_URL. `GatewayModule` provides it as the `PaymentGateway`.
import {
  CardDeclinedError,
  GatewayUnreachableError,
  PaymentGateway,
  RequestRejectedError,
  StaleTokenError,
  type ChargeRequest,
  type ChargeResult,
  type GatewayRequest,
} from './payment-gateway.js';

export class HttpGateway extends PaymentGateway {
  constructor(
    private readonly url: string,
    private readonly timeoutMs: number,
  ) {
    super();
  }

  async charge(request: ChargeRequest): Promise<ChargeResult> {
    return { chargeId: chargeIdIn(await this.#send('/charges', request)) };
  }

  async refund(request: GatewayRequest): Promise<void> {
    await this.#send('/refunds', request);
  }

  /** It never retries: a hidden request could have had an effect, whatever the last response says. */
  async #send(path: string, request: GatewayRequest): Promise<string> {
    // JSON numbers are floats, so the amount travels as text.
    const { status, text } = await this.#post(path, { ...request, amountMinor: String(request.amountMinor) });
    const invoice = `Invoice ${request.invoiceId}`;
    if (status === 402) throw new CardDeclinedError(`${invoice}: the card was declined.`);
    if (status === 409) throw new StaleTokenError(`${invoice}: ${text}`);
    if (status === 408 || status >= 500) {
      throw new GatewayUnreachableError(`The gateway responded with ${status}.`);
    }
    if (status >= 400) throw new RequestRejectedError(`${invoice}: ${text}`);
    return text;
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
      throw new GatewayUnreachableError('The gateway did not respond. The money may have moved.', { cause });
    }
  }
}

function chargeIdIn(body: string): string | null {
  try {
    return (JSON.parse(body) as { charge?: Partial<ChargeResult> }).charge?.chargeId ?? null;
  } catch {
    return null; // the status says that the money has moved, so the payment must not fail
  }
}
