/** A signal that one part of a test awaits and another gives, so that the test need not rely on a pause. */
interface Promised {
  readonly kept: Promise<void>;
  keep(): void;
}

export function promised(): Promised {
  let keep: () => void = () => undefined;
  const kept = new Promise<void>((resolve) => (keep = resolve));
  return { kept, keep };
}
