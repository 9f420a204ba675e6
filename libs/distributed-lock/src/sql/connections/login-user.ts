// Lets our own PostgreSQL connections see and signal the other sessions of the application.
//
// A session belongs to the user that has logged in, but privileges are those of the current role. With rotating
// credentials the two often differ: `ALTER ROLE login SET role = owner`.

/** Until the end of the transaction, the session has the privileges of its login user. These may not cover any table. */
export const AS_LOGIN_USER = 'SET LOCAL ROLE NONE';

/** `sql` in a transaction of its own, with the privileges of the login user. It cannot have parameters. */
export function asLoginUser(sql: string): string {
  return `${AS_LOGIN_USER}; ${sql}`;
}
