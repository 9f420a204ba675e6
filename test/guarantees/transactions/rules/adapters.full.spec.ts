import { librariesOn } from '../../../orm/libraries.js';
import { describeOnDatabases } from '../../../support/databases.js';
import { inRotation } from '../../../support/rotation.js';
import { adapterBackend } from './backends.js';
import { sharedRules } from './rules.js';

for (const [name, library, kinds] of inRotation(librariesOn('postgres', 'mariadb'), 3))
  describeOnDatabases(kinds, `The adapter of ${name}`, (_start, _dialect, kind) =>
    sharedRules(adapterBackend(kind, library)),
  );
