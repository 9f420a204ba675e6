/* Checked by the compiler (npm run typecheck), never run: the functions that the options of @Idempotent accept. */
import { DistributedLockModule, Idempotent, Locked, type CallerOfRequest } from 'nestjs-distributed-lock';

interface AppRequest<Id> {
  readonly user: { readonly id: Id };
}

Idempotent({ caller: (request) => request.user.id });
Idempotent({ caller: (request: AppRequest<string>) => request.user.id });
Idempotent({ caller: (request: AppRequest<number>) => request.user.id });
Idempotent({ caller: (request: Partial<AppRequest<number>>) => request.user?.id });
Idempotent('report:<0>', { caller: (_month: string, userId: number) => userId });
Idempotent({ fingerprint: (job) => job.data });

DistributedLockModule.forRoot({ idempotency: { caller: (request) => request.user.id } });
DistributedLockModule.forRoot({ idempotency: { caller: (request: AppRequest<string>) => request.user.id } });
DistributedLockModule.forRoot({ idempotency: { caller: (request: AppRequest<number>) => request.user.id } });
DistributedLockModule.forRootAsync({
  useFactory: () => ({ idempotency: { caller: (request) => request.user.id } }),
});

// Functions with `never` parameters compile too.
declare const ofRequest: (request: never) => string | undefined;
declare const ofArguments: (...args: never[]) => string | undefined;
export const caller: CallerOfRequest = ofRequest;
export const name: string | undefined = caller({});
export const numbered: CallerOfRequest = (request: AppRequest<number>) => request.user.id;
DistributedLockModule.forRoot({ idempotency: { caller: numbered } });
Idempotent({ caller: ofArguments, fingerprint: ofArguments });

// @ts-expect-error -- a promise identifies nobody
Idempotent({ caller: (request: AppRequest<string>) => Promise.resolve(request.user.id) });
// @ts-expect-error -- the user object is no id
DistributedLockModule.forRoot({ idempotency: { caller: (request: AppRequest<string>) => request.user } });
// @ts-expect-error -- the module's function gets only the request
DistributedLockModule.forRoot({ idempotency: { caller: (_request: object, id: string) => id } });

Idempotent('payment:<0>', { onCrash: 'stop' });
Locked('billing', { onCrash: 'rerun' });
DistributedLockModule.forRoot({ idempotency: { defaults: { onCrash: 'stop' } } });
// @ts-expect-error -- only a call can ask its provider
DistributedLockModule.forRoot({ idempotency: { defaults: { onCrash: () => 'rerun' } } });
// @ts-expect-error -- a tick has no result to ask for
Locked('billing', { onCrash: () => 'rerun' });
