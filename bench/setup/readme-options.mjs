// The options of `DistributedLockModule.forRoot()` in the README, besides the store and the namespace. Every application
// of the benchmark has them, and readme-options.spec.ts fails if the README gets others.
export const README_OPTIONS = { strict: '1.7', finishOnShutdown: true };
