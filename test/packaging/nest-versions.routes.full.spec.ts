// Runs the API of test/nest/routes, gRPC client streams, and a deploy of test/guarantees/operations/deploys, on the older
// versions of Nest. Their own specs run them on the newest.

import { mkdtempSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';

import { transformFileSync } from '@swc/core';

import { Replica, REPOSITORY } from '../compatibility/releases.js';
import { ALL_FINISHED, BANK, deployUnderEvents } from '../guarantees/operations/deploys/bank-deploy.js';
import {
  CLEAN_ENDING,
  deployEditor,
  EDITOR,
  IN_FLIGHT,
  TRANSPORTS,
} from '../guarantees/operations/deploys/editor-deploy.js';
import {
  deployRentals,
  NOTHING_LOST,
  PLATFORMS,
  RENTALS,
} from '../guarantees/operations/deploys/rentals-deploy.js';
import { API, describeApi } from '../nest/routes/api-behaviour.js';
import type { Commands } from '../nest/routes/api-process.js';
import { CLIENT_STREAMS, describeClientStreams } from '../nest/transports/client-streams.js';
import { Opened } from '../support/opened.js';
import { inRotation } from '../support/rotation.js';
import { describeWithServers } from '../support/servers/index.js';
import { npm, packLibrary, type PackedLibrary } from './packed-library.js';

/** For an installation, or the build: seconds, and minutes on a busy machine. */
jest.setTimeout(600_000);

/** @returns `target` */
function compile(source: string, target: string): string {
  const { code } = transformFileSync(source, {
    swcrc: false,
    module: { type: 'commonjs' },
    jsc: {
      target: 'es2022',
      parser: { syntax: 'typescript', decorators: true },
      transform: { legacyDecorator: true, decoratorMetadata: true },
    },
  });
  writeFileSync(target, code);
  return target;
}

const NEST_PACKAGES =
  'common core microservices websockets platform-express platform-fastify platform-socket.io';
const TRANSPORT_PACKAGES = [
  'nats@2',
  'amqplib@0.10',
  'amqp-connection-manager@4',
  '@grpc/grpc-js',
  '@grpc/proto-loader',
];

describeWithServers(['redis', 'nats', 'rabbitmq'], 'an existing API', () => {
  let library: PackedLibrary;
  beforeAll(() => void (library = packLibrary()));
  afterAll(() => library.remove());

  describe.each([
    {
      nest: 10,
      others: ['@nestjs/swagger@7', '@fastify/multipart@8', '@nestjs/event-emitter@2', '@nestjs/schedule@4'],
    },
    {
      nest: 11,
      others: ['@nestjs/swagger@11', '@fastify/multipart@9', '@nestjs/event-emitter@3', '@nestjs/schedule@6'],
    },
  ])('on Nest $nest', ({ nest, others }) => {
    let project: string;
    let api: Replica<Commands>;
    beforeAll(() => {
      project = mkdtempSync(join(library.folder, 'routes-'));
      const ofNest = NEST_PACKAGES.split(' ').map((name) => `@nestjs/${name}@${nest}`);
      writeFileSync(join(project, 'package.json'), '{}');
      npm(
        [
          'install',
          '--ignore-scripts',
          '--no-audit',
          library.tarball,
          'ioredis@5',
          ...ofNest,
          ...others,
          ...TRANSPORT_PACKAGES,
        ],
        project,
      );
      api = new Replica('installed', compile(join(REPOSITORY, API), join(project, 'main.cjs')));
    });
    afterAll(() => api.kill());

    describeApi(() => api);
    describeClientStreams(
      () => new Replica('installed', compile(join(REPOSITORY, CLIENT_STREAMS), join(project, 'streams.cjs'))),
    );

    it.each(PLATFORMS)('finishes accepted work at a deploy, on %s', async (platform) => {
      const program = compile(RENTALS, join(project, 'rentals.cjs'));
      expect(await deployRentals([program], { lock: 'ours', platform })).toMatchObject(NOTHING_LOST);
    });

    const opened = new Opened();
    it('finishes running calls at SIGTERM without shutdown hooks', async () => {
      const command = [process.execPath, compile(BANK, join(project, 'bank.cjs'))];
      const { bank } = await deployUnderEvents(opened, command, TRANSPORTS.RabbitMQ);
      expect(await bank.finish()).toEqual(ALL_FINISHED);
    });

    it.each(inRotation(Object.entries(TRANSPORTS)))(
      'serves or moves the messages of %s',
      async (_, transport) => {
        const { lost, ending } = await deployEditor(
          [compile(EDITOR, join(project, 'editor.cjs'))],
          'ours',
          transport,
        );
        expect(lost).toBeLessThanOrEqual(2 * IN_FLIGHT);
        expect(ending).toEqual(CLEAN_ENDING);
      },
    );
  });
});
