import eslint from '@eslint/js';
import prettier from 'eslint-config-prettier';
import { defineConfig } from 'eslint/config';
import globals from 'globals';
import tseslint from 'typescript-eslint';

export default defineConfig(
  { ignores: ['**/dist/**', '**/.build/**', '**/coverage/**', '**/node_modules/**', '.cache/**', 'docs/**'] },
  { linterOptions: { reportUnusedDisableDirectives: 'error' } },
  { files: ['apps/*/browser/**'], languageOptions: { globals: globals.browser } },
  eslint.configs.recommended,
  {
    files: ['**/*.{ts,tsx}', 'scripts/**/*.mjs'],
    extends: [...tseslint.configs.recommendedTypeChecked],
    languageOptions: {
      parserOptions: { project: './tsconfig.json', tsconfigRootDir: import.meta.dirname },
    },
    rules: {
      '@typescript-eslint/no-explicit-any': 'error',
      '@typescript-eslint/no-floating-promises': 'error',
      '@typescript-eslint/no-misused-promises': 'error',
      // Would turn the types of injected constructor parameters into type-only imports, which Nest cannot inject.
      '@typescript-eslint/consistent-type-imports': 'off',
      '@typescript-eslint/no-unused-vars': ['error', { argsIgnorePattern: '^_' }],
      'no-console': 'error',
      eqeqeq: ['error', 'always', { null: 'ignore' }],
    },
  },
  {
    files: ['simulation/page/browser/**/*.ts'],
    languageOptions: {
      parserOptions: { project: './simulation/page/browser/tsconfig.json' },
      globals: globals.browser,
    },
  },
  {
    // Rows, parsed output and mocks are untyped by nature, and a test states its own expectations about them.
    files: ['**/*.spec.ts', '**/*.e2e-spec.ts', 'test/**/*.ts', 'bench/**/*.ts', 'scripts/**/*.mjs'],
    rules: {
      '@typescript-eslint/no-unsafe-argument': 'off',
      '@typescript-eslint/no-unsafe-assignment': 'off',
      '@typescript-eslint/no-unsafe-call': 'off',
      '@typescript-eslint/no-unsafe-member-access': 'off',
      '@typescript-eslint/no-unsafe-return': 'off',
      '@typescript-eslint/require-await': 'off',
      '@typescript-eslint/unbound-method': 'off',
    },
  },
  {
    // These print: that is what they are for.
    files: ['bench/**/*.ts', 'scripts/**/*.mjs', 'test/**/*.ts', 'simulation/main.ts'],
    rules: { 'no-console': 'off' },
  },
  {
    files: ['**/*.{js,cjs,mjs}'],
    languageOptions: { globals: globals.node },
  },
  {
    files: ['libs/*/browser/*.{ts,tsx}'],
    languageOptions: { parserOptions: { project: './libs/distributed-lock/browser/tsconfig.json' } },
  },
  prettier,
);
