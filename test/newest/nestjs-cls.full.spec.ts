import { describeWithNewest, include } from './releases.js';

describeWithNewest(
  ['nestjs-cls', '@nestjs-cls/transactional', '@nestjs-cls/transactional-adapter-prisma'],
  () =>
    include(
      'orm/transactional.full',
      'orm/transactional-programs.matrix',
      'guarantees/transactions/unprotected-transactions',
    ),
);
