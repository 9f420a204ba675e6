// Fails if the installed TypeORM has an extension point that the generator does not draw. Interfaces exist only in its
// declaration files, so it reads those.
import { readdirSync, readFileSync } from 'node:fs';
import { join } from 'node:path';

import * as typeorm from 'typeorm';

import { REPOSITORY } from '../../../../architecture/repository-files.js';
import { callsIn } from '../trace.js';
import { APPLICATIONS_FOR_ALL_CALLS, generateApplication } from './applications.js';
import { CALLS, FIND_OPTIONS } from './calls.js';
import { DECORATORS, SUBSCRIBER_METHODS } from './listeners.js';

const IS_0_3 = 'getConnection' in typeorm;
const FOLDER = join(REPOSITORY, 'node_modules', IS_0_3 ? 'typeorm-0.3' : 'typeorm');

const membersOf = (file: string): string[] =>
  readFileSync(join(FOLDER, `${file}.d.ts`), 'utf8').match(/(?<=^ {4}(?:readonly )?)\w+(?=[?(:<])/gm) ?? [];

describe('the generator of applications', () => {
  it('has each listener decorator', () => {
    const declared = readdirSync(join(FOLDER, 'decorator/listeners')).map((file) => file.replace(/\..*/, ''));

    expect(new Set([...DECORATORS, 'EventSubscriber'])).toEqual(new Set(declared));
  });

  it('has each subscriber method', () => {
    expect(new Set([...SUBSCRIBER_METHODS, 'listenTo'])).toEqual(
      new Set(membersOf('subscriber/EntitySubscriberInterface')),
    );
  });

  it('has each find option', () => {
    const declared = ['find-options/FindOneOptions', 'find-options/FindManyOptions'].flatMap(membersOf);

    expect(new Set(Object.keys(FIND_OPTIONS))).toEqual(new Set([...declared, 'join']));
  });

  it('makes each call in a full run', () => {
    const made = Array.from({ length: APPLICATIONS_FOR_ALL_CALLS }, (_, i) =>
      generateApplication('postgres', i),
    )
      .flatMap(({ requests }) => requests)
      .flatMap(({ steps }) => callsIn(steps));

    expect(new Set(made.map(({ call }) => call))).toEqual(new Set(Object.keys(CALLS)));
  });
});
