// Finds the tenants that have due or listed payments, although row-level security hides their rows.
// From nestjs-distributed-lock 1.5. Keep this line in your copy, to compare it with later releases.
import { Logger } from '@nestjs/common';
import type { DataSource } from 'typeorm';

/** Runs work inside a tenant, as an `AsyncLocalStorage` of the tenant's name does. It must return the work's promise. */
export interface TenantContext {
  run(tenant: string, work: () => Promise<void>): Promise<void>;
}

/** A tenant's turn to have one pending or one finished row looked up. */
export interface Turn {
  readonly tenant: string;
  readonly isPending: boolean;
}

const MANUAL = 'See "Tenants" in nestjs-distributed-lock/docs/payments/pending.md.';
const quoted = (path: string): string => path.replace(/[^.]+/g, (name) => `"${name.replace(/"/g, '""')}"`);

/** The `tenancy` of one flow. It needs PostgreSQL. */
export class PaymentTenants {
  readonly #view: string;
  /** Who had the last turn for a pending row (true), and for a finished one (false). */
  readonly #lastTenant = new Map<boolean, string>();
  readonly #busy = new Set<string>();

  /**
   * @param view shows this flow's rows of all tenants, with the columns `tenant`, `checkAtMs`, `finishedAtMs`,
   * `overdueAtMs` and `problem`. If your columns have other names, rename them with AS. If the flow does not read all
   * rows of its table, as with single-table inheritance or soft deletes, leave the others out with WHERE.
   */
  constructor(
    private readonly context: TenantContext,
    view: string,
  ) {
    this.#view = quoted(view);
  }

  /** Throws unless row-level security applies to the table, and the view shows that table without it. */
  async checkSetup(db: DataSource, table: string): Promise<void> {
    const sql = 'SELECT 1 WHERE row_security_active($1::text)';
    const active: unknown[] = await db.query(sql, [quoted(table)]);
    if (active.length === 0) {
      throw new Error(
        `No row-level security applies to ${table}, so one tenant could book another's payment. Enable it, and ` +
          `connect as a role that neither owns the table nor bypasses policies. ${MANUAL}`,
      );
    }
    const namesAllColumns = 'false AND ("checkAtMs", "finishedAtMs", "overdueAtMs", problem) IS NULL';
    await this.#tenantsWhere(db, namesAllColumns).catch((error: unknown) => {
      throw new Error(
        `Cannot read all tenants from the view ${this.#view}: ${String(error)}. Create it as the owner of ${table}, ` +
          `without security_invoker, and grant SELECT on it. With FORCE ROW LEVEL SECURITY, its owner needs BYPASSRLS. ${MANUAL}`,
      );
    });
    const uses: unknown[] = await db.query(
      `SELECT 1 FROM pg_rewrite JOIN pg_depend ON objid = pg_rewrite.oid
       WHERE ev_class = $1::regclass AND refobjid = $2::regclass`,
      [this.#view, quoted(table)],
    );
    if (uses.length > 0) return;
    throw new Error(`${this.#view} does not select from ${table}. Give each flow its own view. ${MANUAL}`);
  }

  async hasDueRow(db: DataSource, nowMs: number): Promise<boolean> {
    const sql = `SELECT 1 FROM ${this.#view} WHERE "checkAtMs" <= $1 LIMIT 1`;
    const rows: unknown[] = await db.query(sql, [nowMs]);
    return rows.length > 0;
  }

  withProblems(db: DataSource, nowMs: number): Promise<string[]> {
    return this.#tenantsWhere(db, 'problem IS NOT NULL OR "overdueAtMs" <= $1', [nowMs]);
  }

  /** Deals out up to `limit` turns, round-robin, so that no tenant's backlog or failure keeps the others waiting. */
  async nextTurns(db: DataSource, nowMs: number, isPending: boolean, limit: number): Promise<Turn[]> {
    const rows: { tenant: string }[] = await db.query(
      `SELECT tenant::text FROM ${this.#view}
       WHERE "checkAtMs" <= $1 AND ("finishedAtMs" IS NULL) = $2 AND tenant::text <> ALL($3)
       ORDER BY row_number() OVER (PARTITION BY tenant), tenant::text <= $4, tenant::text LIMIT $5`,
      [nowMs, isPending, [...this.#busy], this.#lastTenant.get(isPending) ?? '', limit],
    );
    for (const { tenant } of rows) this.#lastTenant.set(isPending, tenant);
    return rows.map(({ tenant }) => ({ tenant, isPending }));
  }

  /** Claims and settles rows inside their tenants. It awaits no tenant, so one that hangs delays no others. */
  startTurns(
    turns: Turn[],
    flow: { settle(id: string): Promise<unknown> },
    claim: (isPending: boolean, count: number) => Promise<string[]>,
  ): void {
    for (const tenant of new Set(turns.map((turn) => turn.tenant))) {
      const warn = (what: string) => (error: unknown) =>
        Logger.warn(`${what} in tenant ${tenant}: ${String(error)}`, flow.constructor.name);
      this.enter(tenant, async () => {
        for (const isPending of [true, false]) {
          const count = turns.filter((turn) => turn.tenant === tenant && turn.isPending === isPending).length;
          if (count === 0) continue;
          for (const id of await claim(isPending, count)) flow.settle(id).catch(warn(`Payment ${id}`));
        }
      }).catch(warn('Polling'));
    }
  }

  /** Runs `work` inside the tenant. It gets no turn meanwhile, so that a slow one cannot fill the connection pool. */
  private async enter(tenant: string, work: () => Promise<void>): Promise<void> {
    this.#busy.add(tenant);
    try {
      await this.context.run(tenant, work);
    } finally {
      this.#busy.delete(tenant);
    }
  }

  #tenantsWhere(db: DataSource, condition: string, values: unknown[] = []): Promise<string[]> {
    return db.transaction(async (manager) => {
      // This bypasses nothing. If a policy would hide rows from the view, the query fails instead.
      await manager.query('SET LOCAL row_security = off');
      const sql = `SELECT DISTINCT tenant::text FROM ${this.#view} WHERE ${condition} ORDER BY 1`;
      const rows: { tenant: string }[] = await manager.query(sql, values);
      return rows.map(({ tenant }) => tenant);
    });
  }
}
