// The update of `markPaid()` in `pg` and in Prisma. The fenced transactions and their baselines share it.
import { prismaClientOn } from '../setup/prisma.mjs';
import { effects } from './work.mjs';

/**
 * @typedef {object} DataLayer
 * @property {object} client what the library's adapter takes
 * @property {(work: (tx: object) => Promise<object>) => Promise<object>} transaction the layer's own, without a fence
 * @property {(tx: object, id: string) => Promise<object>} markPaid
 */
/** @typedef {(pool: import('pg').Pool) => DataLayer} DataLayerOn */

/** @type {DataLayerOn} */
export function pgLayer(pool) {
  return {
    client: pool,
    async transaction(work) {
      const tx = await pool.connect();
      try {
        await tx.query('BEGIN');
        const result = await work(tx);
        await tx.query('COMMIT');
        return result;
      } catch (error) {
        await tx.query('ROLLBACK');
        throw error;
      } finally {
        tx.release();
      }
    },
    async markPaid(tx, id) {
      effects.count += 1;
      await tx.query("UPDATE invoice SET status = 'PAID' WHERE id = $1", [id]);
      return { id };
    },
  };
}

/** @type {DataLayerOn} */
export function prismaLayer(pool) {
  const client = prismaClientOn(pool);
  return {
    client,
    transaction: (work) => client.$transaction(work),
    async markPaid(tx, id) {
      effects.count += 1;
      await tx.invoice.update({ where: { id }, data: { status: 'PAID' } });
      return { id };
    },
  };
}
