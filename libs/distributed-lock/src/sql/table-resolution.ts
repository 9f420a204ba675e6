// Checks that a prepared statement of PostgreSQL still reaches the tables that its text names. `Pipelines` uses it.
//
// The server resolves a name when it parses the statement. It notices neither a new table that comes earlier on the
// search path, nor a role that may not use the table's schema.

export const OTHER_TABLE = 'a prepared statement of nestjs-distributed-lock names another table now';

/** This package quotes the names of its tables, and gives its subqueries unquoted names. */
const TABLE = /(?<=\b(?:FROM|INTO|JOIN|UPDATE) )(?:"[^"]*")+(?:\.(?:"[^"]*")+)?/g;

/**
 * A statement that fails if a table name of `sql` now resolves otherwise than when both were parsed. Undefined if `sql`
 * names no table.
 */
export function resolutionCheck(sql: string): string | undefined {
  const conditions = [...new Set(sql.match(TABLE))].map((table) => {
    // Only a plain literal is resolved during parsing. `to_regclass()` resolves it at each run.
    const name = `E'${table.replace(/['\\]/g, '$&$&')}'`;
    return `to_regclass(${name}) = ${name}::regclass`;
  });
  if (conditions.length === 0) return undefined;
  return `SELECT WHERE CAST(CASE WHEN ${conditions.join(' AND ')} THEN 'false' ELSE '${OTHER_TABLE}' END AS boolean)`;
}
