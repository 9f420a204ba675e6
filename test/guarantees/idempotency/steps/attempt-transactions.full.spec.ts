import { driver, librariesOn } from '../../../orm/libraries.js';
import { describeWithAdapter } from './adapter-books.js';

describeWithAdapter('the driver', driver, ['mysql']);
for (const [name, library, kinds] of librariesOn('postgres', 'mariadb', 'mysql'))
  describeWithAdapter(name, library, kinds);
