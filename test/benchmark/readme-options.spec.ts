import { FOR_ROOT } from '../support/readme.js';

// If the README gets another option, give it to each application of the benchmark.
it('measures the defaults, which the README uses', () => {
  expect(FOR_ROOT.match(/(?<=^ *|[{,] )\w+(?=: )/gm)).toEqual(['store', 'namespace']);
});
