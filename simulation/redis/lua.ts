import { createRequire } from 'node:module';

/** The response of a Redis command or script. Null is `false` in Lua. */
export type Reply = string | number | null | Error | { readonly ok: string } | readonly Reply[];

/** What this uses of Fengari, a Lua in JavaScript. Its functions are those of Lua's C library: they work on a stack. */
interface Fengari {
  readonly to_luastring: (text: string) => Uint8Array;
  readonly lualib: { luaL_openlibs(lua: Lua): void };
  readonly lauxlib: {
    luaL_newstate(): Lua;
    luaL_loadstring(lua: Lua, code: Uint8Array): number;
    luaL_ref(lua: Lua, table: number): number;
  };
  readonly lua: {
    readonly LUA_REGISTRYINDEX: number;
    lua_gettop(lua: Lua): number;
    lua_settop(lua: Lua, top: number): void;
    lua_pushnumber(lua: Lua, value: number): void;
    lua_pushboolean(lua: Lua, value: boolean): void;
    lua_pushstring(lua: Lua, value: Uint8Array): void;
    lua_pushjsfunction(lua: Lua, value: (lua: Lua) => number): void;
    lua_newtable(lua: Lua): void;
    lua_setfield(lua: Lua, table: number, name: Uint8Array): void;
    lua_getfield(lua: Lua, table: number, name: Uint8Array): void;
    lua_rawseti(lua: Lua, table: number, i: number): void;
    lua_rawgeti(lua: Lua, table: number, i: number): void;
    lua_tojsstring(lua: Lua, i: number): string;
    lua_tonumber(lua: Lua, i: number): number;
    lua_toboolean(lua: Lua, i: number): boolean;
    lua_isnil(lua: Lua, i: number): boolean;
    lua_isstring(lua: Lua, i: number): boolean;
    lua_istable(lua: Lua, i: number): boolean;
    lua_type(lua: Lua, i: number): number;
    readonly LUA_TNUMBER: number;
    lua_pcall(lua: Lua, args: number, results: number, handler: number): number;
    lua_error(lua: Lua): number;
  };
}
type Lua = object;

const {
  lua: api,
  lauxlib,
  lualib,
  to_luastring: text,
} = createRequire(import.meta.url)('fengari') as Fengari;
const lua = lauxlib.luaL_newstate();
lualib.luaL_openlibs(lua);

/** Compiled scripts, by their text. */
const functions = new Map<string, number>();

/** Redis has Lua 5.1, where this name is global. */
const HEAD = 'local KEYS, ARGV, redis = ...; local unpack = table.unpack;';

/**
 * Runs a script as Redis does.
 *
 * @param call what `redis.call()` does. If it throws, the script ends, unless it uses `redis.pcall()`
 */
export function runScript(
  script: string,
  keys: readonly string[],
  args: readonly string[],
  call: (command: readonly string[]) => Reply,
): Reply {
  api.lua_settop(lua, 0);
  api.lua_rawgeti(lua, api.LUA_REGISTRYINDEX, functionOf(script));
  push(keys);
  push(args);
  api.lua_newtable(lua);
  for (const [name, isSafe] of [['call', false] as const, ['pcall', true] as const]) {
    api.lua_pushjsfunction(lua, () => {
      const command = Array.from({ length: api.lua_gettop(lua) }, (_, i) => argument(i + 1));
      const reply = replyOf(() => call(command));
      if (reply instanceof Error && !isSafe) {
        api.lua_pushstring(lua, text(reply.message));
        return api.lua_error(lua);
      }
      push(reply);
      return 1;
    });
    api.lua_setfield(lua, -2, text(name));
  }
  if (api.lua_pcall(lua, 3, 1, 0) !== 0) throw new Error(api.lua_tojsstring(lua, -1));
  return read();
}

/** Lua 5.1 writes whole numbers without a fraction, however large they are. */
function argument(i: number): string {
  return api.lua_type(lua, i) === api.LUA_TNUMBER
    ? String(api.lua_tonumber(lua, i))
    : api.lua_tojsstring(lua, i);
}

function replyOf(run: () => Reply): Reply {
  try {
    return run();
  } catch (error) {
    return error as Error;
  }
}

function functionOf(script: string): number {
  const known = functions.get(script);
  if (known !== undefined) return known;
  if (lauxlib.luaL_loadstring(lua, text(HEAD + script)) !== 0) throw new Error(api.lua_tojsstring(lua, -1));
  const place = lauxlib.luaL_ref(lua, api.LUA_REGISTRYINDEX);
  functions.set(script, place);
  return place;
}

function push(value: Reply): void {
  if (value === null) return api.lua_pushboolean(lua, false);
  if (typeof value === 'string') return api.lua_pushstring(lua, text(value));
  if (typeof value === 'number') return api.lua_pushnumber(lua, value);
  api.lua_newtable(lua);
  if (!Array.isArray(value)) {
    const [name, word] =
      value instanceof Error ? ['err', value.message] : ['ok', (value as { ok: string }).ok];
    push(word);
    return api.lua_setfield(lua, -2, text(name));
  }
  for (const [i, each] of (value as readonly Reply[]).entries()) {
    push(each);
    api.lua_rawseti(lua, -2, i + 1);
  }
}

/** Takes the last value off the stack, as what the client gets. */
function read(): Reply {
  const value = valueAt();
  api.lua_settop(lua, -2);
  return value;
}

function valueAt(): Reply {
  if (api.lua_type(lua, -1) === api.LUA_TNUMBER) return Math.trunc(api.lua_tonumber(lua, -1));
  if (api.lua_isstring(lua, -1)) return api.lua_tojsstring(lua, -1);
  if (!api.lua_istable(lua, -1)) return api.lua_toboolean(lua, -1) ? 1 : null;
  api.lua_getfield(lua, -1, text('err'));
  const problem = read();
  if (typeof problem === 'string') return new Error(problem);
  api.lua_getfield(lua, -1, text('ok'));
  const word = read();
  if (word !== null) return word;
  const list: Reply[] = [];
  for (;;) {
    api.lua_rawgeti(lua, -1, list.length + 1);
    if (api.lua_isnil(lua, -1)) break;
    list.push(read());
  }
  api.lua_settop(lua, -2);
  return list;
}
