// Protects the lock dashboard and the company's accounts with HTTP Basic authentication: the user `operator`, and OPERATOR_PASSWORD.
import { createHash, timingSafeEqual } from 'node:crypto';
import type { IncomingMessage, ServerResponse } from 'node:http';

import {
  Inject,
  Injectable,
  UnauthorizedException,
  type CanActivate,
  type ExecutionContext,
} from '@nestjs/common';

import { appConfig, type AppConfig } from '../config/app.config.js';

@Injectable()
export class OperatorGuard implements CanActivate {
  constructor(@Inject(appConfig.KEY) private readonly config: AppConfig) {}

  canActivate(context: ExecutionContext): boolean {
    const { operatorPassword } = this.config;
    if (operatorPassword === undefined) return true; // the configuration requires one in production
    const http = context.switchToHttp();
    const given = http.getRequest<IncomingMessage>().headers.authorization ?? '';
    const expected = `Basic ${Buffer.from(`operator:${operatorPassword}`).toString('base64')}`;
    if (timingSafeEqual(digest(given), digest(expected))) return true;
    http.getResponse<ServerResponse>().setHeader('WWW-Authenticate', 'Basic realm="locks"');
    throw new UnauthorizedException();
  }
}

/** `timingSafeEqual()` needs buffers of equal length. */
function digest(text: string): Buffer {
  return createHash('sha256').update(text).digest();
}
