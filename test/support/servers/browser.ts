import { chromium, type Browser } from 'playwright-core';

import { launch, locate } from './binaries.mjs';

/** A Chromium that connects only to the tests. Close it when done. */
export function startBrowser(): Promise<Browser> {
  const found = locate('chromium');
  if (!found) throw new Error('There is no Chromium. Use describeWithServers().');
  const { file, environment } = launch(found, 'chromium');
  const env = { ...process.env, ...environment } as Record<string, string>;
  const args = [
    '--disable-background-networking',
    '--disable-component-update',
    '--disable-sync',
    '--no-first-run',
  ];
  return chromium.launch({ executablePath: file, env, args });
}
