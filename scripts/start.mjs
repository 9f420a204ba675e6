// npm start: installs and builds what is missing, then serves the billing application with the sample invoices.
import { join } from 'node:path';
import { becomeNode } from './pass-through.mjs';
import { REPOSITORY, requireNode } from './clone.mjs';
import { installDependencies } from './dependencies.mjs';
import { buildApplication } from './prepare.mjs';

const SAMPLE_INVOICES = join(REPOSITORY, 'apps/demo-billing/data/invoices.csv');

requireNode();
installDependencies();
buildApplication();
// A database that the user has named gets sample invoices only on request.
const defaults = process.env['DATABASE_URL'] ? {} : { SAMPLE_INVOICES };
becomeNode([join(REPOSITORY, 'dist/apps/demo-billing/main.js')], { ...defaults, ...process.env });
