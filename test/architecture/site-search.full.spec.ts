import { execFile } from 'node:child_process';
import { mkdtempSync, readdirSync, readFileSync, rmSync } from 'node:fs';
import { createRequire } from 'node:module';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { promisify } from 'node:util';
import { runInNewContext } from 'node:vm';
import { REPOSITORY } from './repository-files.js';

interface SearchIndex {
  search(query: string): { id: string }[];
}

const VITEPRESS = join(REPOSITORY, 'node_modules/vitepress/bin/vitepress.js');

/** The options of the search box, in `VPLocalSearchBox.vue` of VitePress. */
const SEARCH_BOX = {
  fields: ['title', 'titles', 'text'],
  storeFields: ['title', 'titles'],
  searchOptions: { fuzzy: 0.2, prefix: true, boost: { title: 4, text: 2, titles: 1 } },
};

describe('the search of the site', () => {
  let index: SearchIndex;

  beforeAll(async () => {
    const site = mkdtempSync(join(tmpdir(), 'docs-site-'));
    try {
      await promisify(execFile)(process.execPath, [VITEPRESS, 'build', 'docs', '--outDir', site], {
        cwd: REPOSITORY,
      });
      index = loadIndex(site);
    } finally {
      rmSync(site, { recursive: true, force: true });
    }
  }, 300_000);

  it.each([
    ['fencing token', '/fencing-tokens'],
    ['reentrant', '/locking'],
    ['mutex', '/locking'],
    ['semaphore', '/locking'],
    ['deadlock', '/locking'],
    ['retry', '/errors'],
    ['timeout', '/locking'],
    ['TLS', '/stores'],
    ['graceful shutdown', '/graceful-shutdown'],
    ['Prisma', '/recipes/prisma'],
    ['GraphQL', '/recipes/graphql'],
    ['stuck lock', '/operations'],
  ])('finds "%s" on %s, among the first three results', (query, page) => {
    const firstThree = index.search(query).slice(0, 3);
    expect(firstThree.map(({ id }) => id.split('#')[0])).toContain(page);
  });
});

/** The index is an ES module whose default export is JSON text. */
function loadIndex(site: string): SearchIndex {
  const chunks = join(site, 'assets/chunks');
  const name = readdirSync(chunks).find((file) => file.startsWith('@localSearchIndex'));
  if (!name) throw new Error('The site has no search index.');
  const code = readFileSync(join(chunks, name), 'utf8').replace(/export\s*\{(\w+) as default\};?\s*$/, '$1');
  const MiniSearch = createRequire(VITEPRESS)('minisearch') as {
    loadJSON(json: string, options: object): SearchIndex;
  };
  return MiniSearch.loadJSON(runInNewContext(code) as string, SEARCH_BOX);
}
