import { writeFileSync } from 'node:fs';
import { join } from 'node:path';

import { startServer, type TestServer } from './private-server.js';

export interface PrometheusOptions {
  /** Host and port of the application whose `/metrics` it reads. */
  readonly target: string;
  /** A file with rules. */
  readonly rules: string;
}

/** One series of a query result, at one point in time. */
export interface Sample {
  readonly labels: Readonly<Record<string, string>>;
  readonly value: number;
}

/** A Prometheus that looks at one application each second. */
export class PrometheusServer {
  private constructor(private readonly server: TestServer) {}

  static async start({ target, rules }: PrometheusOptions): Promise<PrometheusServer> {
    const server = await startServer({
      kind: 'prometheus',
      url: (host, port) => `http://${host}:${port}`,
      command: ({ folder, port }) => {
        const config = join(folder, 'prometheus.json'); // which is YAML, too
        const scrape = { job_name: 'app', static_configs: [{ targets: [target] }] };
        const each = { scrape_interval: '1s', evaluation_interval: '1s' };
        writeFileSync(
          config,
          JSON.stringify({ global: each, rule_files: [rules], scrape_configs: [scrape] }),
        );
        const place = [
          `--storage.tsdb.path=${join(folder, 'data')}`,
          `--web.listen-address=127.0.0.1:${port}`,
        ];
        return { program: 'prometheus', args: [`--config.file=${config}`, ...place, '--log.level=warn'] };
      },
      checkReady: async (host, port) => {
        const { ok } = await fetch(`http://${host}:${port}/-/ready`);
        if (!ok) throw new Error('it reads its files');
      },
    });
    return new PrometheusServer(server);
  }

  /** @throws what is wrong with the query */
  async query(query: string): Promise<readonly Sample[]> {
    const response = await fetch(`${this.server.url}/api/v1/query`, {
      method: 'POST',
      body: new URLSearchParams({ query }),
    });
    const { data, error } = (await response.json()) as {
      readonly error?: string;
      readonly data?: { readonly result: { metric: Sample['labels']; value: [number, string] }[] };
    };
    if (!data) throw new Error(`${query}: ${error}`);
    return data.result.map(({ metric, value }) => ({ labels: metric, value: Number(value[1]) }));
  }

  stop(): Promise<void> {
    return this.server.stop();
  }
}
