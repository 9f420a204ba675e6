// The dashboard's HTML, script and styles, which `routes.ts` serves. The build replaces this file with the compiled
// assets: see rollup.config.mjs.
export { pageAssets } from '../../../scripts/page-assets.mjs';
