import { readFileSync } from 'node:fs';

import { Controller, Get, NotFoundException, Param, StreamableFile } from '@nestjs/common';

import { repositoryFile } from '../repository-file.js';

const TYPES = { html: 'text/html', css: 'text/css', js: 'text/javascript' } as const;

/** The page "Break it yourself", as `npm run demo` has built it. It needs nothing of the demo. */
@Controller('break-it-yourself')
export class BreakItPage {
  @Get(':file')
  file(@Param('file') name: string): StreamableFile {
    const [, ending] = /^\w+\.(html|css|js)$/.exec(name) ?? [];
    if (!ending) throw new NotFoundException();
    const place = repositoryFile(`dist/break-it-yourself/${name}`);
    return new StreamableFile(readFileSync(place), {
      type: `${TYPES[ending as keyof typeof TYPES]}; charset=utf-8`,
    });
  }
}
