// node scripts/install.mjs [SET…]: installs the root's packages and those of these folders of test/packages, if they are missing.
import { requireNode, say } from './clone.mjs';
import { installDependencies, PACKAGE_SETS } from './dependencies.mjs';

const sets = /** @type {import('./dependencies.mjs').PackageSet[]} */ (process.argv.slice(2));
if (!sets.every((set) => Object.hasOwn(PACKAGE_SETS, set))) {
  say(`Usage: node scripts/install.mjs [${Object.keys(PACKAGE_SETS).join('] [')}]`);
  process.exit(2);
}
requireNode();
installDependencies(...sets);
