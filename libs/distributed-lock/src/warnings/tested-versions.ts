// `npm run generate versions` writes this file, from the lock files and test/packages/other-versions.json.

/** The versions that a message may advise, by package. */
export const TESTED_VERSIONS = {
  '@golevelup/nestjs-rabbitmq': '9.3.0',
  '@nestjs/bullmq': '10.2.3, 11.0.5 or 12.0.0',
  '@nestjs/core': '10.4.22, 11.2.16, 12.5.1 or 12.9.0',
  bull: '4.16.5',
  bullmq: '5.81.6 or 6.9.14',
  pg: '8.23.1',
  typeorm: '0.3.31 or 1.1.4',
};
