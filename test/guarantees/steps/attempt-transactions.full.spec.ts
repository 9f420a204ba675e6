import { driver, librariesOn } from '../../orm/libraries.js';
import { describeWithAdapter } from './adapter-books.js';

describeWithAdapter('the driver', driver, ['mysql']);
for (const [name, library, kinds] of librariesOn('postgres', 'mariadb'))
  describeWithAdapter(name, library, kinds);
