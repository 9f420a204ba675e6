// Reads environment variables for the configuration beside this file. An invalid value fails the boot with its name.

/** An empty variable counts as unset. */
export function envText(name: string): string | undefined {
  return process.env[name] || undefined;
}

export function envInteger(name: string, fallback: number): number {
  const text = envText(name);
  if (text === undefined) return fallback;
  if (/^\d+$/.test(text)) return Number(text);
  throw new Error(`${name} is "${text}". Set it to a whole number, such as ${fallback}.`);
}

export function envFlag(name: string, fallback: boolean): boolean {
  const text = envText(name);
  if (text === undefined) return fallback;
  if (text === 'true' || text === 'false') return text === 'true';
  throw new Error(`${name} is "${text}". Set it to true or false.`);
}

/** For a variable whose default is only safe during development. */
export function envRequiredInProduction(name: string): string | undefined {
  const text = envText(name);
  if (text !== undefined || envText('NODE_ENV') !== 'production') return text;
  throw new Error(`${name} is not set. It is required with NODE_ENV=production.`);
}
