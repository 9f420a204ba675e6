/* MikroORM 6 cannot be installed beside version 7, so the tests keep it in a cache folder. */
import { createRequire } from 'node:module';
import { join } from 'node:path';

import { installVersions } from '../support/other-versions.js';

export function loadMikroOrm6(): object {
  const load = createRequire(join(installVersions('mikro-orm-6'), 'package.json'));
  const { MySqlDriver } = load('@mikro-orm/mysql');
  const { MariaDbDriver } = load('@mikro-orm/mariadb');
  return { ...load('@mikro-orm/postgresql'), MySqlDriver, MariaDbDriver };
}
