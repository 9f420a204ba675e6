import { advisoryLocksConform } from './advisory-conforms.js';

advisoryLocksConform('read committed', '');
