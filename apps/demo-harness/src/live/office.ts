import { readFileSync } from 'node:fs';

import { Body, Controller, Get, Header, HttpCode, Post, Sse, type INestApplication } from '@nestjs/common';
import { Registry } from 'prom-client';
import { map, type Observable } from 'rxjs';

import type { AppOptions } from '../application/app-options.js';
import { billingApplication } from '../application/billing-application.js';
import { repositoryFile } from '../repository-file.js';
import { BreakItPage } from './break-it-page.js';
import { LiveShow } from './live-show.js';
import type { LiveView } from './live-view.js';

const file = (name: string): string =>
  readFileSync(repositoryFile(`apps/demo-harness/browser/${name}`), 'utf8');
const POLICY = "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; img-src data:";

/** What a viewer does to the workers with a button on the page. */
type Order =
  | { readonly do: 'pause' | 'kill'; readonly worker: string }
  | { readonly do: 'cut' }
  | { readonly do: 'lock'; readonly unsafe: boolean };

/** The page of the demo. */
@Controller()
class LivePage {
  constructor(private readonly show: LiveShow) {}

  @Get()
  @Header('Content-Type', 'text/html; charset=utf-8')
  @Header('Content-Security-Policy', POLICY)
  page(): string {
    return file('live.html');
  }

  @Get('live.css')
  @Header('Content-Type', 'text/css; charset=utf-8')
  style(): string {
    return file('live.css');
  }

  @Get('live.js')
  @Header('Content-Type', 'text/javascript; charset=utf-8')
  script(): string {
    return file('live.js');
  }

  @Sse('live')
  live(): Observable<{ data: LiveView }> {
    return this.show.views.pipe(map((data) => ({ data })));
  }

  /** It takes JSON only, which a page from elsewhere cannot send. */
  @Post('live')
  @HttpCode(204)
  order(@Body() order: Order): void {
    if (order.do === 'pause') this.show.pause(order.worker);
    if (order.do === 'kill') this.show.kill(order.worker);
    if (order.do === 'cut') void this.show.cutStore();
    if (order.do === 'lock') void this.show.chooseLock(order.unsafe);
  }
}

/** The billing application with the live page added. Its `/metrics` include those of all workers. */
export async function createOffice(options: AppOptions, show: LiveShow): Promise<INestApplication> {
  const page = { controllers: [LivePage, BreakItPage], providers: [{ provide: LiveShow, useValue: show }] };
  const module = await billingApplication(options, page)
    .overrideProvider(Registry)
    .useValue({ metrics: () => show.metrics() })
    .compile();
  return module.createNestApplication({ forceCloseConnections: true });
}
