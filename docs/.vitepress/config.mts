import { defineConfig, type MarkdownRenderer } from 'vitepress';

/** The URL under which the repository's files can be browsed. Without it, links to them become plain text. */
const SOURCE_URL = process.env.DOCS_SOURCE_URL?.replace(/\/$/, '');
const SOURCE_FILE =
  /^(?:(?:apps|libs|test|scripts|simulation|bench)\/|(?:CONTRIBUTING|CHANGELOG)\.md|LICENSE|\.dependency|docs\/[\w-]+\.txt$)/;
const FIRST_RECIPE = '/recipes/configuration';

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
      .replace(/^(?:\.\.\/)+README\.md/, '/start')
      .replace(/^(?:docs\/)?public\//, '/')
      .replace(/^docs\/recipes\/?$/, FIRST_RECIPE)
      .replace(/^docs\//, './');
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
        token.attrSet('href', `.${BREAK_IT}`);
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
  /** The menu does not have each decision. So their pages lead back to the list, and not on to the first page of the site. */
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
      link: '/start',
    },
    nav: [
      page('Guide', '/guide'),
      page('Recipes', FIRST_RECIPE),
      page('Reference', '/options'),
      { ...page('Break it yourself', BREAK_IT), target: '_self' },
    ],
    sidebar: [
      {
        text: 'Getting started',
        items: [
          page('Quick start', '/start'),
          page('Guide', '/guide'),
          page('Choosing a tool', '/choose'),
          page('Adopting in an existing application', '/adopting'),
          page('Comparison', '/comparison'),
          page('Upgrading', '/upgrading'),
        ],
      },
      {
        text: 'Concepts',
        items: [
          page('Locking', '/locking'),
          page('Fencing tokens', '/fencing-tokens'),
          page('Fencing without TypeORM', '/fenced-transactions'),
          page('Idempotency', '/idempotency'),
          page('Transactions', '/transactions'),
          page('Idle transactions', '/idle-transactions'),
          page('Scheduled jobs', '/scheduled-jobs'),
          page('Leader election', '/leader-election'),
          page('Semaphores', '/semaphores'),
          page('Fencing across services', '/across-services'),
          page('Database primitives', '/primitives'),
        ],
      },
      {
        text: 'Stores',
        items: [
          page('Overview and TLS', '/stores'),
          page('Redis and Valkey', '/store/redis'),
          page('PostgreSQL', '/store/postgresql'),
          page('MySQL and MariaDB', '/store/mysql'),
          page('SQLite', '/store/sqlite'),
          page('etcd', '/store/etcd'),
          page('ZooKeeper', '/store/zookeeper'),
          page('Consul', '/store/consul'),
        ],
      },
      {
        text: 'Production',
        items: [
          page('Migrations', '/migrations'),
          page('Graceful shutdown', '/graceful-shutdown'),
          page('Operations', '/operations'),
          page('Dashboard', '/dashboard'),
          page('Metrics and health', '/metrics'),
        ],
      },
      {
        text: 'Recipes',
        collapsed: true,
        items: [
          page('Configuration', '/recipes/configuration'),
          page('Testing', '/recipes/testing'),
          page('Prisma', '/recipes/prisma'),
          page('Drizzle', '/recipes/drizzle'),
          page('Kysely', '/recipes/kysely'),
          page('@Transactional()', '/recipes/transactional'),
          page('Transfers', '/recipes/transfers'),
          page('Multi-tenancy', '/recipes/tenants'),
          page('Webhooks', '/recipes/webhooks'),
          page('Swagger', '/recipes/swagger'),
          page('GraphQL', '/recipes/graphql'),
          page('gRPC', '/recipes/grpc'),
          page('WebSockets', '/recipes/websockets'),
          page('BullMQ', '/recipes/bullmq'),
          page('Kafka', '/recipes/kafka'),
          page('NATS', '/recipes/nats'),
          page('RabbitMQ', '/recipes/rabbitmq'),
          page('CQRS', '/recipes/cqrs'),
          page('Vendure', '/recipes/vendure'),
        ],
      },
      {
        text: 'Reference',
        items: [
          page('Options', '/options'),
          page('Errors', '/errors'),
          page('Command line', '/command-line'),
          page('Guarantees', '/guarantees'),
          page('Limits', '/limits'),
          page('Write paths', '/write-paths'),
          page('Without strict', '/without-strict'),
          page('Stored formats', '/formats'),
          page('Benchmarks', '/benchmarks'),
          page('Glossary', '/glossary'),
        ],
      },
      {
        text: 'Internals',
        collapsed: true,
        items: [
          page('Architecture', '/how-it-works'),
          page('Hooks in TypeORM and Nest', '/hooks'),
          page('Simulation', '/simulation'),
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
