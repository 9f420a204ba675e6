import { parseKeyTemplate } from '../../core/index.js';
import { keyDigests } from './published-keys.js';

it('keeps the digest that installed triggers look for', () => {
  expect(keyDigests(parseKeyTemplate('account:<a>:<b>'), 'account:7:x%3Ay')).toBe('0a1a8eda0e5e,');
});
