import { LIBRARIES } from '../../../orm/libraries.js';
import { describeRejectedCommits } from './rejected-commits.js';

for (const [name, library] of Object.entries(LIBRARIES)) describeRejectedCommits(name, library);
