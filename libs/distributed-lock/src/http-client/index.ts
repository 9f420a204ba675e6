// An ES module that imports node:http makes Node load all of fetch() and HTTP/2. This folder is built as CommonJS.
export { STATUS_CODES } from 'node:http';
export {
  forRenewal,
  HttpClient,
  textOf,
  type HttpRequest,
  securedUrl,
  type TlsFiles,
  type TlsOptions,
} from './http-client.js';
