export {
  HttpClient,
  textOf,
  type HttpResponse,
  type HttpRequest,
  securedUrl,
  type TlsFiles,
  type TlsOptions,
} from './http-client.js';
