/*
 * The global table `sandbox`, and the functions that the changes in lua.patch call.
 *
 *   sandbox.seal(table)                 makes a table readonly, and returns it
 *   sandbox.pcall(f, ...)               pcall as in Redis: an error {err = text} becomes its text
 *   sandbox.raising(f, places)          wraps a function of the host, so that it can raise any value. The first `places`
 *                                       arguments that f gets are short strings or nil, which the host can copy cheaply
 *   sandbox.runner(globals, handler)    returns run(script, keys, args): an xpcall with KEYS and ARGV in the sealed globals
 */

#include <stdint.h>
#include <string.h>

#include "lauxlib.h"
#include "ldebug.h"
#include "ldo.h"
#include "lstate.h"

void sandbox_look (lua_State *L) {
  L->hookcount = 1;
  luaD_callhook(L, LUA_HOOKCOUNT, -1);
  resethookcount(L);
}

void sandbox_refuse (lua_State *L) {
  luaG_runerror(L, "Attempt to modify a readonly table");
}

/* Multiplies by 2^64 / the golden ratio, and folds the high bits down. */
static uint64_t mix (uint64_t hash, const char *bytes) {
  uint64_t word;
  memcpy(&word, bytes, sizeof word);
  hash = (hash ^ word) * 0x9e3779b97f4a7c15u;
  return hash ^ hash >> 32;
}

/* It has no seed, so that all threads and nodes walk a table in the same order. */
unsigned int sandbox_hash (lua_State *L, const char *bytes, size_t len) {
  uint64_t hash = len;
  for (size_t at = 0; at + 8 < len; at += 8) hash = mix(hash, bytes + at);
  sandbox_charge(L, len / SANDBOX_BYTES_PER_STEP);
  return (unsigned int)mix(mix(hash, bytes + len - 8), bytes);
}

int sandbox_gc (lua_State *L, int what, int data) {
  switch (what) {
    case LUA_GCSTOP: case LUA_GCRESTART: return 0;
    case LUA_GCSETPAUSE: return G(L)->gcpause;
    case LUA_GCSETSTEPMUL: return G(L)->gcstepmul;
    case LUA_GCCOUNT: break;
    default: sandbox_charge(L, G(L)->totalbytes / SANDBOX_BYTES_PER_STEP);
  }
  return lua_gc(L, what, data);
}

static int seal (lua_State *L) {
  luaL_checktype(L, 1, LUA_TTABLE);
  hvalue(L->base)->sealed = 1;
  lua_settop(L, 1);
  return 1;
}

static int pcall (lua_State *L) {
  luaL_checkany(L, 1);
  int has_failed = lua_pcall(L, lua_gettop(L) - 1, LUA_MULTRET, 0) != 0;
  if (has_failed && lua_istable(L, 1)) {
    lua_getfield(L, 1, "err");
    lua_remove(L, lua_isstring(L, 2) ? 1 : 2);
  }
  luaD_checkstack(L, 1);
  lua_pushboolean(L, !has_failed);
  lua_insert(L, 1);
  return lua_gettop(L);
}

/* Inserts nils behind the leading short strings, until these fill so many places. */
static void pad_short_strings (lua_State *L, int places) {
  int at = 0, count = lua_gettop(L);
  while (at < count && ttisstring(L->base + at) && tsvalue(L->base + at)->len <= SANDBOX_SHORT_STRING_MAX) at++;
  for (int filled = at; at < count && filled < places; filled++) {
    lua_pushnil(L);
    lua_insert(L, at + 1);
  }
}

/*
 * Calls a function of the host. Rust can raise only userdata, so the function reports a failure by its results: a light
 * userdata that is not null, a value, and how to raise it.
 *
 *   nil        as it is
 *   true       as a message, behind the caller's position
 *   a number   as a message about the argument with this number
 *   false      there is no value, because memory has run out
 */
static int call_host (lua_State *L) {
  sandbox_work(L, SANDBOX_STEPS_PER_HOST_CALL);
  pad_short_strings(L, (int)lua_tointeger(L, lua_upvalueindex(2)));
  lua_pushvalue(L, lua_upvalueindex(1));
  lua_insert(L, 1);
  lua_call(L, lua_gettop(L) - 1, LUA_MULTRET);
  if (!lua_islightuserdata(L, 1) || lua_touserdata(L, 1) == NULL) return lua_gettop(L);
  if (lua_isnumber(L, 3)) return luaL_argerror(L, (int)lua_tointeger(L, 3), lua_tostring(L, 2));
  if (lua_toboolean(L, 3)) return luaL_error(L, "%s", lua_tostring(L, 2));
  if (lua_isboolean(L, 3)) luaD_throw(L, LUA_ERRMEM);
  lua_settop(L, 2);
  return lua_error(L);
}

static int raising (lua_State *L) {
  luaL_argcheck(L, luaL_checkint(L, 2) < LUA_MINSTACK, 2, "more places than a call's stack has free");
  lua_settop(L, 2);
  lua_pushcclosure(L, call_host, 2);
  return 1;
}

/* The upvalues of `run`. */
enum { GLOBALS = 1, HANDLER, KEYS_NAME, ARGV_NAME };

/* Sets KEYS and ARGV to the values 2 and 3 of the stack. If memory runs out, the host drops the interpreter. */
static void set_arguments (lua_State *L) {
  Table *globals = (Table *)lua_topointer(L, lua_upvalueindex(GLOBALS));
  globals->sealed = 0;
  for (int nth = 0; nth < 2; nth++) {
    lua_pushvalue(L, lua_upvalueindex(KEYS_NAME + nth));
    lua_pushvalue(L, 2 + nth);
    lua_rawset(L, lua_upvalueindex(GLOBALS));
  }
  globals->sealed = 1;
}

static int run (lua_State *L) {
  set_arguments(L);
  /* Leaves nil in the place of both tables. */
  lua_settop(L, 1);
  lua_settop(L, 3);
  lua_pushvalue(L, lua_upvalueindex(HANDLER));
  lua_pushvalue(L, 1);
  lua_pushboolean(L, lua_pcall(L, 0, 1, 4) == 0);
  lua_replace(L, 4);
  set_arguments(L);
  return 2;
}

static int runner (lua_State *L) {
  lua_settop(L, HANDLER);
  lua_pushliteral(L, "KEYS");
  lua_pushliteral(L, "ARGV");
  lua_pushcclosure(L, run, ARGV_NAME);
  return 1;
}

void sandbox_open (lua_State *L) {
  static const luaL_Reg functions[] = {
    {"seal", seal}, {"pcall", pcall}, {"raising", raising}, {"runner", runner}, {NULL, NULL},
  };
  luaL_register(L, "sandbox", functions);
  lua_pop(L, 1);
}
