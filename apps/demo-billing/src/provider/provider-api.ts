// The JSON of the provider's API for checkouts and bank transfers. It has no idempotency keys: each POST makes a payment.

/** The body of `POST /payments`. */
export interface NewProviderPayment {
  readonly kind: 'checkout' | 'transfer';
  readonly reference: string;
  readonly amountMinor: string;
  readonly currency: string;
  readonly description: string;
  /** The provider sends `{ reference }` to this URL when the payment's state changes. */
  readonly webhookUrl: string;
  /** Where the customer goes after a checkout. */
  readonly returnUrl?: string | undefined;
  readonly iban?: string | undefined;
}

/** `GET /payments?reference=…` returns a list of these, and `POST /payments/:id/expire` ends an open checkout. */
export interface ProviderPayment extends NewProviderPayment {
  readonly id: string;
  state: 'open' | 'paid' | 'failed';
  /** Why the payment has failed. */
  reason?: string | undefined;
  /** The URL of the provider's page on which the customer pays a checkout. */
  readonly url?: string | undefined;
}
