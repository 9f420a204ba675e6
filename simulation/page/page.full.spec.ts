import { mkdtemp, readFile, rm } from 'node:fs/promises';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { pathToFileURL } from 'node:url';
import { gzipSync } from 'node:zlib';

import type { Browser, BrowserContextOptions, Page } from 'playwright-core';

import { startBrowser } from '../../test/support/servers/browser.js';
import { describeWithServers } from '../../test/support/servers/index.js';
import { explore } from '../explore.js';
import { bundleWorld, loadWorld } from '../load-world.js';
import { MISTAKES } from '../mistakes.js';
import { linkToStory, printOfNotes, seal } from './browser/link.js';
import { buildPage } from './build.js';

const MOST_BYTES = 200 * 1_024;
const PHONE = { viewport: { width: 390, height: 844 }, isMobile: true, hasTouch: true };
const MOST_STEPS = 300;
/** On a busy machine, a browser needs a second for a key. */

describeWithServers(['chromium'], 'The page "Break it yourself"', () => {
  let folder: string;
  let browser: Browser;
  const complaints: string[] = [];

  beforeAll(async () => {
    folder = await mkdtemp(join(tmpdir(), 'break-it-'));
    await buildPage(folder);
    browser = await startBrowser();
  });

  afterAll(async () => {
    await browser?.close();
    await rm(folder, { recursive: true, force: true });
  });

  async function open(link = '', options: BrowserContextOptions = {}, place = folder): Promise<Page> {
    const page = await browser.newPage({ reducedMotion: 'reduce', ...options });
    page.on('console', (message) => complaints.push(message.text()));
    page.on('pageerror', (error) => complaints.push(String(error)));
    page.on('request', (request) => {
      if (!/^(?:file|data):/.test(request.url())) complaints.push(`It has asked for ${request.url()}`);
    });
    await page.goto(`${pathToFileURL(join(place, 'index.html')).href}${link}`);
    return page;
  }

  const lost = (page: Page): Promise<string> => page.locator('#lost dd').innerText();

  /** Goes from one thing that happens to the next, with the keyboard, until `isThere`. */
  async function stepUntil<T>(page: Page, isThere: () => Promise<T | undefined>): Promise<T> {
    for (let steps = 0; steps < MOST_STEPS; steps += 1) {
      const found = await isThere();
      if (found !== undefined) return found;
      await page.keyboard.press('ArrowRight');
    }
    throw new Error('This does not happen in the whole minute.');
  }

  /** Who has the lock, other than `worker`. Workers are counted from 1. */
  const holder =
    (page: Page, worker = 0) =>
    async () => {
      const states = await page.locator('.worker header span').allInnerTexts();
      const found = states.findIndex((state, i) => state === 'has the lock' && i !== worker - 1);
      return found < 0 ? undefined : found + 1;
    };

  it('shows the same minute to whoever gets the link, with what was done by hand, and with a fence nothing is lost', async () => {
    const page = await open('#lock=bare&seed=5&freeze=0&lost=0');
    await page.keyboard.press('Space');
    const frozen = await stepUntil(page, holder(page));
    await page.keyboard.press(String(frozen));
    await stepUntil(page, holder(page, frozen));
    await stepUntil(page, async () => ((await page.locator('.late').count()) > 0 ? true : undefined));
    await page.keyboard.press(String(frozen));
    const isLost = async () => ((await lost(page)) === '€0' ? undefined : true);
    await stepUntil(page, isLost);
    await page.locator('#share').press('Enter');

    const { hash } = new URL(page.url());
    const other = await open(hash, PHONE);
    expect(await other.locator('#notice').innerText()).toBe('');
    expect(await other.evaluate('document.documentElement.scrollWidth')).toBe(390);
    const texts: string[] = [];
    for (const each of [page, other]) {
      await each.locator('#time').fill('60000');
      await each.locator('summary').click();
      await each.locator('#log li').first().waitFor(); // the page fills its log in the next frame
      texts.push(await each.locator('#log').innerText());
    }
    expect(texts[0]).toMatch(/writes \d+ \+ \d+ over \d+\. €\d+ is gone/);
    expect(texts[1]).toBe(texts[0]);
    expect(await lost(other)).toBe(await lost(page));
    await other.locator('label', { hasText: 'With a fence' }).tap();
    expect(await lost(other)).toBe('€0');

    const older = await open(hash.replace(/&v=\w+&told=\w+/, '&v=old&told=otherwise'));
    expect(await older.locator('#notice').innerText()).toMatch(/^This link comes from version old\./);
  });

  it('first shows how money is lost and what prevents it, and then lets the user take control', async () => {
    const page = await open();
    const texts: string[] = [];
    await stepUntil(page, async () => {
      texts.push(`${await page.locator('#caption').innerText()} ${await lost(page)}`);
      return texts.at(-1)?.startsWith('Now you.') ? true : undefined;
    });
    expect(texts).toContainEqual(expect.stringMatching(/^It writes .* The €80 is gone\. .* €80$/));
    expect(texts).toContainEqual(expect.stringMatching(/ Rejected\. €0$/));
    expect(await page.getByRole('button', { name: 'Freeze' }).first().isEnabled()).toBe(true);
    await page.locator('#time').fill('60000');
    expect(await page.locator('#caption').innerText()).toMatch(/^One minute, and /);
  });

  it('draws a story that the simulation has found, with the code that breaks it', async () => {
    const mistake = MISTAKES.find(({ rule }) => rule === 'a renewal without a response moves no deadline');
    if (!mistake) throw new Error('This mistake is not in the list any more.');
    const world = loadWorld(await bundleWorld([mistake]));
    const { finding } = explore(world, 1, ({ stories }) => stories > 500);
    if (!finding) throw new Error('Nothing was found.');
    const place = join(folder, 'broken');
    const version = await buildPage(place, [mistake]);
    const { notes } = world.live(finding.story, { takesNotes: true });
    const link = `#${linkToStory(finding.story)}${seal(version, printOfNotes(notes))}`;
    const page = await open(link, {}, place);
    await page.locator('.found').waitFor();
    expect(await page.locator('#caption').innerText()).toBe(`Broken promise: ${finding.promise}.`);
    expect(await page.locator('.found').innerText()).not.toContain('This link comes from');
    const mended = await open(link);
    await mended.locator('.found').waitFor();
    expect(await mended.locator('.found').innerText()).toContain('This link comes from');
  });

  it('loads less than 200 KB, sends no network request, and makes the browser complain about nothing', async () => {
    const files = await Promise.all(
      ['index.html', 'page.css', 'page.js'].map((name) => readFile(join(folder, name))),
    );
    const bytes = files.reduce((sum, file) => sum + gzipSync(file).length, 0);
    expect(bytes).toBeLessThan(MOST_BYTES);
    expect(complaints).toEqual([]);
  });
});
