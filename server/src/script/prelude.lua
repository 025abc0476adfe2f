-- Creates the global tables of scripts and functions. Runs once per interpreter, before any script.
--
--   script ── _G (readonly) ── eval fields: KEYS, ARGV ── common fields: redis, string, tostring …
--   function ── _G (readonly) ── common fields; while its library is loaded, register_function and little else
--
-- Lua 5.1 has no readonly tables. Here, a readonly table is an empty table whose metatable refers to the table with the
-- fields. Functions that ignore metatables (next, rawset, table.insert …) are replaced by versions that recognise
-- readonly tables.
--
-- Errors that Rust functions raise are userdata in Lua. host.raised returns the error value that the function intended.

local host = ...
local error, type, tostring, next, rawget = error, type, tostring, next, rawget
local raw_pcall, raw_rawset, raw_setmetatable, raw_getmetatable = pcall, rawset, setmetatable, getmetatable
local raw_insert, raw_loadstring, raw_pairs = table.insert, loadstring, pairs

local READONLY = 'Attempt to modify a readonly table'
local fields_of = {}

local function refuse()
  error(READONLY, 2)
end

-- getmetatable returns this for every readonly table.
local sealed_meta = {__newindex = refuse}
local sealed = raw_setmetatable({}, sealed_meta)
sealed_meta.__metatable = sealed
fields_of[sealed] = {}

local function readonly(fields)
  local shown = raw_setmetatable({}, {__index = fields, __newindex = refuse, __metatable = sealed})
  fields_of[shown] = fields
  return shown
end

local function missing(_, name)
  error("Script attempted to access nonexistent global variable '" .. tostring(name) .. "'", 2)
end

local function copy(fields)
  local copied = {}
  for key, value in next, fields do copied[key] = value end
  return copied
end

-- The basic functions.

local function caught(ok, problem, ...)
  if ok then return ok, problem, ... end
  if type(problem) == 'userdata' then problem = host.raised() or tostring(problem) end
  if type(problem) == 'table' then
    local text = rawget(problem, 'err')
    if type(text) == 'string' then return false, text end
  end
  return false, problem
end

local common = {
  _VERSION = _VERSION, assert = assert, error = error, gcinfo = gcinfo, ipairs = ipairs,
  rawequal = rawequal, select = select, tonumber = tonumber, tostring = tostring, type = type,
  xpcall = xpcall,
}

function common.pcall(...) return caught(raw_pcall(...)) end

function common.next(fields, key) return next(fields_of[fields] or fields, key) end

function common.pairs(fields)
  local behind = fields_of[fields]
  if behind then return next, copy(behind), nil end
  return raw_pairs(fields)
end

function common.rawget(fields, key) return rawget(fields_of[fields] or fields, key) end

function common.rawset(fields, key, value)
  if fields_of[fields] then error(READONLY, 2) end
  return raw_rawset(fields, key, value)
end

function common.setmetatable(fields, meta)
  if fields_of[fields] then error(READONLY, 2) end
  return raw_setmetatable(fields, meta)
end

common.getmetatable = raw_getmetatable

-- Lua's own unpack computes the number of results in 32 bits. If that overflows, it writes beyond the stack.
local raw_unpack, tonumber = unpack, tonumber
local INDEX_MAX, RESULTS_MAX = 2 ^ 31 - 1, 2 ^ 20
local function is_index(number) return number >= -INDEX_MAX - 1 and number < INDEX_MAX end
function common.unpack(...)
  local list, first, last = ...
  if type(list) == 'table' then
    local from, to = first and tonumber(first) or 1, last and tonumber(last) or #list
    if from >= to + 1 then return end
    if not (is_index(from) and is_index(to)) or to - from > RESULTS_MAX then error('too many results to unpack', 2) end
  end
  return raw_unpack(...)
end

-- All scripts share the interpreter, so no script may stop its garbage collector.
local raw_collectgarbage = collectgarbage
function common.collectgarbage(what)
  if what == nil or what == 'collect' or what == 'count' then return raw_collectgarbage(what) end
  return 0
end

-- Bytecode (it begins with byte 27) is rejected, because invalid bytecode can crash the interpreter.
function common.loadstring(text, name)
  if type(text) == 'string' and text:byte(1) == 27 then return nil, 'compiled code is not allowed' end
  return raw_loadstring(text, name)
end

function common.load(read, name)
  local parts = {}
  while true do
    local part = read()
    if part == nil or part == '' then break end
    parts[#parts + 1] = part
  end
  return common.loadstring(table.concat(parts), name or '=(load)')
end

-- The libraries.

local strings = copy(string)
for _, name in next, {'rep', 'find', 'match', 'gmatch', 'gsub'} do strings[name] = host[name] end
strings.gfind = strings.gmatch

-- Method calls on strings, such as s:rep(3), use the metatable of strings.
local string_meta = raw_getmetatable('')
string_meta.__index = strings
string_meta.__metatable = readonly({__index = readonly(strings)})

local tables = copy(table)
function tables.insert(list, ...)
  if fields_of[list] then error(READONLY, 2) end
  return raw_insert(list, ...)
end

local maths = copy(math)
maths.random = host.random
maths.randomseed = host.randomseed

common.string = readonly(strings)
common.table = readonly(tables)
common.math = readonly(maths)
common.os = readonly({clock = os.clock})

local coroutines = copy(coroutine)
local raw_resume = coroutine.resume
function coroutines.resume(...) return caught(raw_resume(...)) end
common.coroutine = readonly(coroutines)

for library, names in next, host.libraries do
  local functions = copy(host.constants[library] or {})
  for name, run in next, names do functions[name] = run end
  common[library] = readonly(functions)
  if functions.new then functions.new = function() return common[library] end end
end

-- The server's own functions.

local api = copy(host.constants.redis)
for _, name in next, {
  'call', 'pcall', 'error_reply', 'status_reply', 'sha1hex', 'setresp', 'set_repl', 'log', 'acl_check_cmd',
} do api[name] = host[name] end
function api.replicate_commands() return true end
function api.breakpoint() return false end
function api.debug() end

local redis = readonly(api)
common.redis, common.server, common.valkey = redis, redis, redis
raw_setmetatable(common, {__index = missing})

-- The globals of a function library while it is loaded.
local loading_api = copy(host.constants.redis)
loading_api.log = api.log
loading_api.register_function = host.register_function
local loading_redis = readonly(raw_setmetatable(loading_api, {__index = missing}))
local loading = {redis = loading_redis, server = loading_redis, valkey = loading_redis}
raw_setmetatable(loading, {__index = missing})

-- Global tables: one for scripts, and one for functions.

local eval_fields = raw_setmetatable({KEYS = {}, ARGV = {}}, {__index = common})
local eval_globals = readonly(eval_fields)
eval_fields._G = eval_globals

local function_fields = raw_setmetatable({}, {__index = common})
local function_globals = readonly(function_fields)
function_fields._G = function_globals

local function set_loading(is_loading)
  raw_getmetatable(function_fields).__index = is_loading and loading or common
end

-- Converts an error into a table, and adds the script's source and line if they are missing.
local function located(problem)
  if type(problem) == 'userdata' then problem = host.raised() or tostring(problem) end
  if type(problem) ~= 'table' then problem = {err = 'ERR ' .. tostring(problem)} end
  if rawget(problem, 'source') == nil then
    local source, line = host.where()
    raw_rawset(problem, 'source', source)
    raw_rawset(problem, 'line', line)
  end
  return problem
end
common.__redis__err__handler, common.__server__err__handler = located, located

local xpcall = xpcall

return {
  eval_globals = eval_globals,
  eval_fields = eval_fields,
  function_globals = function_globals,
  set_loading = set_loading,
  -- Both run the script or the function. They return whether it succeeded, and its result or its error.
  run = function(script) return xpcall(script, located) end,
  run_function = function(run, keys, args)
    return xpcall(function() return (run(keys, args)) end, located)
  end,
}
