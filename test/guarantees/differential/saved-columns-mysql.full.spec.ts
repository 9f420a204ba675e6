import { describeSavedColumns } from './saved-columns-suite.js';

describeSavedColumns('mariadb', 'mysql');
