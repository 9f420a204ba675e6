import { describeSavedColumns } from './saved-columns-suite.js';

describeSavedColumns('postgres');
