export {
  HttpClient,
  textOf,
  type HttpRequest,
  securedUrl,
  type TlsFiles,
  type TlsOptions,
} from './http-client.js';
