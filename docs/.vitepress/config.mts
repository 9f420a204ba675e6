import { defineConfig, type MarkdownRenderer } from 'vitepress';

/** The URL under which the repository's files can be browsed. Without it, links to them become plain text. */
const SOURCE_URL = process.env.DOCS_SOURCE_URL?.replace(/\/$/, '');
const SOURCE_FILE =
  /^(?:(?:apps|libs|test|scripts|simulation|bench)\/|(?:CONTRIBUTING|SECURITY|CHANGELOG)\.md|LICENSE|\.dependency|docs\/[\w-]+\.txt$)/;

function linkSourceFiles(md: MarkdownRenderer): void {
  md.core.ruler.push('source_files', ({ tokens }) => {
    const inline = tokens.flatMap(({ children }) => children ?? []);
    inline.forEach((token, i) => {
      const path = token
        .attrGet('href')
        ?.replace(/^(?:\.\.\/)+/, '')
        .replace(/^[\w-]+\.txt$/, 'docs/$&');
      if (!path || !SOURCE_FILE.test(path)) return;
      if (SOURCE_URL) return token.attrSet('href', `${SOURCE_URL}/${path}`);
      const close = inline.slice(i).find(({ type }) => type === 'link_close');
      Object.assign(token, { type: 'span_open', tag: 'span', attrs: [['title', path]] });
      if (close) Object.assign(close, { type: 'span_close', tag: 'span' });
    });
  });
}

/** The quick start is the README, whose links are relative to the repository root. */
function followLinks(md: MarkdownRenderer): void {
  const onSite = (link: string): string =>
    link
      .replace(/^(?:\.\.\/)+README\.md/, '/start/')
      .replace(/^(?:docs\/|(?:\.\.\/)*)public\//, '/')
      .replace(/^docs\//, '/')
      .replace(/(?<=\.md#)\d/, '_$&'); // as in slugify below
  md.core.ruler.push('links_of_the_repository', ({ tokens }) => {
    for (const token of tokens.flatMap(({ children }) => children ?? []))
      for (const name of ['href', 'src']) {
        const link = token.attrGet(name);
        if (link) token.attrSet(name, onSite(link));
      }
  });
}

/** On the site, "Break it yourself" runs. In the repository, there is only its source. */
function leadToPage(md: MarkdownRenderer): void {
  md.core.ruler.push('link_to_page', ({ tokens }) => {
    for (const token of tokens.flatMap(({ children }) => children ?? []))
      if (token.attrGet('href')?.endsWith('simulation/page/browser/index.html')) {
        token.attrSet('href', BREAK_IT);
        token.attrSet('target', '_self'); // it is no page of VitePress
      }
  });
}

/** Tells each cell of a table what the head of its column says. Phones show it, since they have no room for columns. */
function labelCells(md: MarkdownRenderer): void {
  md.core.ruler.push('labels_of_cells', ({ tokens }) => {
    let labels: string[] = [];
    let column = 0;
    tokens.forEach(({ type }, i) => {
      if (type === 'thead_open') labels = [];
      if (type === 'tr_open') column = 0;
      if (type === 'th_open') {
        const words = tokens[i + 1]?.children ?? [];
        labels.push(words.map(({ content }) => content).join(''));
      }
      if (type === 'td_open') tokens[i]?.attrSet('data-label', labels[column++] ?? '');
    });
  });
}

/** The longest code that is never broken into two lines. */
const SHORT = 20;

/** Long names break after a dot or an underscore, and numbers such as 30 000 nowhere. */
function breakCode(md: MarkdownRenderer): void {
  md.renderer.rules.code_inline = (tokens, i) => {
    const text = tokens[i]?.content ?? '';
    const code = md.utils.escapeHtml(text);
    // Chromium breaks at a <wbr> even under `white-space: nowrap`.
    if (text.length <= SHORT) return `<code v-pre class="short">${code}</code>`;
    return `<code v-pre>${code.replace(/(?<=\w)[._](?=\w)/g, '$&<wbr>')}</code>`;
  };
  md.core.ruler.push('numbers', ({ tokens }) => {
    for (const token of tokens.flatMap(({ children }) => children ?? []))
      token.content = token.content.replace(/(\d) (?=\d{3}\b)/g, '$1\u00a0');
  });
}

const page = (text: string, link: string) => ({ text, link });
const BREAK_IT = '/break-it-yourself/index.html';

export default defineConfig({
  title: 'nestjs-distributed-lock',
  description: 'Distributed locks, fencing tokens and idempotency for NestJS',
  cleanUrls: true,
  /** The sidebar lists no single decision, so each leads back to their list. */
  transformPageData({ relativePath, frontmatter }) {
    if (/^adr\/\d/.test(relativePath))
      Object.assign(frontmatter, { prev: page('Design decisions', '/adr/'), next: false });
  },
  head: [['link', { rel: 'icon', href: '/icon.svg', type: 'image/svg+xml' }]],
  themeConfig: {
    logo: '/icon.svg',
    search: { provider: 'local' },
    notFound: {
      title: 'Page not found',
      quote: 'It may have moved. Try the search.',
      linkText: 'Quick start',
      link: '/start/',
    },
    nav: [
      page('Guide', '/start/guide'),
      page('Data layers', '/fencing/'),
      page('Reference', '/reference/api'),
      { ...page('Break it yourself', BREAK_IT), target: '_self' },
    ],
    sidebar: [
      {
        text: 'Start',
        collapsed: false,
        items: [
          page('Quick start', '/start/'),
          page('Guide', '/start/guide'),
          page('Choosing a tool', '/start/choose'),
          page('Coming from Nest’s packages', '/start/nest-packages'),
          page('Replace a hand-made lock', '/start/patterns'),
          page('Testing', '/start/testing'),
        ],
      },
      {
        text: 'Locks',
        collapsed: false,
        items: [
          page('Locking', '/locks/locking'),
          page('Schedules and leaders', '/locks/scheduled-jobs'),
          page('Multi-tenancy', '/locks/tenants'),
        ],
      },
      {
        text: 'Idempotency',
        collapsed: true,
        items: [
          page('Routes', '/idempotency/routes'),
          page('Retries for clients', '/idempotency/clients'),
          page('Services and runOnce()', '/idempotency/methods'),
          page('Webhooks', '/idempotency/webhooks'),
          page('BullMQ', '/idempotency/bullmq'),
          page('Kafka', '/idempotency/kafka'),
          page('RabbitMQ', '/idempotency/rabbitmq'),
          page('GraphQL, gRPC and WebSockets', '/idempotency/transports'),
        ],
      },
      {
        text: 'Fencing',
        collapsed: true,
        items: [
          page('Data layers', '/fencing/'),
          page('TypeORM', '/fencing/typeorm'),
          page('Other ORMs', '/fencing/other-orms'),
          page('Prisma 8', '/fencing/prisma-8'),
          page('Prisma 7', '/fencing/prisma'),
          page('Drizzle', '/fencing/drizzle'),
          page('Kysely', '/fencing/kysely'),
          page('Knex', '/fencing/knex'),
          page('Sequelize', '/fencing/sequelize'),
          page('MikroORM', '/fencing/mikro-orm'),
          page('postgres.js', '/fencing/postgres-js'),
          page('Mongoose', '/fencing/mongoose'),
          page('The write trigger', '/fencing/write-trigger'),
          page('Reads before the lock', '/fencing/early-reads'),
          page('Transactions', '/fencing/transactions'),
          page('@Transactional()', '/fencing/transactional'),
          page('Across services', '/fencing/across-services'),
        ],
      },
      {
        text: 'Payments',
        collapsed: true,
        items: [
          page('Payment guide', '/payments/guide'),
          page('Steps', '/payments/steps'),
          page('Pending payments', '/payments/pending'),
          page('Pay from a wallet', '/payments/wallet'),
          page('Stripe', '/payments/stripe'),
          page('A bank without keys', '/payments/bank'),
        ],
      },
      {
        text: 'Production',
        collapsed: true,
        items: [
          page('Checklist', '/production/checklist'),
          page('Stores', '/production/stores'),
          page('Redis and Valkey', '/production/store/redis'),
          page('SQL stores', '/production/store/sql'),
          page('MongoDB', '/production/store/mongodb'),
          page('etcd, ZooKeeper and Consul', '/production/store/consensus'),
          page('Database maintenance', '/production/database'),
          page('Migrations and adoption', '/production/migrations'),
          page('Deploying', '/production/deploying'),
          page('Hosting', '/production/hosting'),
          page('Changing your application', '/production/changes'),
          page('Monitoring', '/production/monitoring'),
          page('Dashboard', '/production/dashboard'),
          page('Runbook', '/production/runbook'),
          page('Moving stores and namespaces', '/production/moving'),
        ],
      },
      {
        text: 'Reference',
        collapsed: true,
        items: [
          page('API', '/reference/api'),
          page('Options', '/reference/options'),
          page('Events', '/reference/events'),
          page('Errors', '/reference/errors'),
          page('Warnings', '/reference/warnings'),
          page('Metrics', '/reference/metrics'),
          page('Store URLs', '/reference/store-urls'),
          page('Database primitives', '/reference/primitives'),
          page('Command line', '/reference/command-line'),
          page('Guarantees', '/reference/guarantees'),
          page('Limits', '/reference/limits'),
          page('Limits of jobs', '/reference/job-limits'),
          page('Limits of payments', '/reference/payment-limits'),
          page('Known names', '/reference/known-names'),
          page('Limits of hosting', '/reference/hosting-limits'),
          page('Clusters and read replicas', '/reference/clusters'),
          page('Redis clients and topologies', '/reference/redis'),
          page('MongoDB topologies and rare cases', '/reference/mongodb'),
          page('Shutdown of transports and queues', '/reference/shutdown'),
          page('Custom stores and adapters', '/reference/extending'),
          page('A database per tenant', '/reference/tenant-databases'),
          page('Vendure', '/reference/vendure'),
          page('Capacity', '/reference/capacity'),
          page('Benchmarks', '/reference/benchmarks'),
          page('Glossary', '/reference/glossary'),
          page('Versioning', '/reference/versioning'),
          page('Upgrading', '/upgrading/'),
        ],
      },
      {
        text: 'Internals',
        collapsed: true,
        items: [
          page('Hooks', '/internals/hooks'),
          page('Stored formats', '/internals/formats'),
          page('Design decisions', '/adr/'),
        ],
      },
    ],
    outline: [2, 3],
  },
  markdown: {
    // As GitHub names them, so that a link to a heading works in both places. Only a digit cannot come first here.
    anchor: {
      slugify: (heading) =>
        heading
          .toLowerCase()
          .replace(/[^\w\s-]/g, '')
          .trim()
          .replace(/\s/g, '-')
          .replace(/^\d/, '_$&'),
    },
    config: (md) => {
      leadToPage(md);
      linkSourceFiles(md);
      followLinks(md);
      labelCells(md);
      breakCode(md);
    },
    theme: { light: 'github-light', dark: 'github-dark-default' }, // its comments can be read
    // The first line of code takes longest. On a busy machine it would take too long, and stay without colours.
    shikiSetup: (shiki) =>
      void shiki.codeToTokens("import { a } from 'a'; // b", {
        lang: 'typescript',
        theme: 'github-light',
        tokenizeTimeLimit: 0,
      }),
  },
});
