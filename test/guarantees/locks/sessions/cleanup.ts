export type AtEnd = (end: () => unknown) => void;

/** Runs a test, and then closes what it has opened. Unlike an `afterEach` hook, this works for concurrent tests. */
export async function withCleanup(test: (atEnd: AtEnd) => Promise<void>) {
  const ends: (() => unknown)[] = [];
  try {
    await test((end) => void ends.push(end));
  } finally {
    for (const end of ends.reverse()) await end();
  }
}
