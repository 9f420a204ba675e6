import { describeSecured } from './secured-cases.js';

describeSecured('redis');
