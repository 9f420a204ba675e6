import { causeOf } from './call-texts.js';
import type { CallView } from './call-view.js';

it.each([
  ['POST psp.example got no answer. Payment 7 timed out', 'POST psp.example got no answer'],
  [
    'POST psp2.example and PATCH 10.0.0.7 are unanswered. Payment 7 timed out',
    'POST psp2.example and PATCH 10.0.0.7 are unanswered',
  ],
])('the cause of "%s" names each host, and no payment', (lastError, cause) => {
  expect(causeOf({ method: 'Payments.pay', lastError } as CallView)).toBe(cause);
});
