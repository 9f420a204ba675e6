import { fenceBench } from '../../../test/fence-bench.js';
import { OwnConnections } from '../connections/own-connections.js';
import { SignatureRows } from './signature-rows.js';

it('returns no signature for a subject without a row', async () => {
  const bench = await fenceBench();
  const own = new OwnConnections(bench.database, 1);
  const signatures = new SignatureRows(bench.database, own);
  const signed = { subject: 'keys account:<>', namespace: 'billing', hasTables: true };
  await signatures.write([signed]);
  const found = await signatures.read(['table account', signed.subject]);
  await own.close();
  await bench.close();

  expect(found).toEqual([signed]);
});
