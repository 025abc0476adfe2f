-- Creates the global tables of scripts and functions. Runs once per interpreter, before any script.
--
--   script ── globals: KEYS, ARGV, redis, string, tostring …
--   function ── an empty table ── the same globals; while its library is loaded, register_function and little else
--
-- Every table that a script can reach and has not made itself is sealed, so that no script leaves anything behind for
-- the next one. The crate rondache-lua-sys provides the table `sandbox`.

local host = ...
local seal, error, type, tostring, next, rawget, xpcall = sandbox.seal, error, type, tostring, next, rawget, xpcall

local function missing(_, name)
  error("Script attempted to access nonexistent global variable '" .. tostring(name) .. "'", 2)
end

-- Makes it an error to read a field that the table does not have.
local function strict(fields)
  return setmetatable(fields, seal{__index = missing})
end

-- Converts an error into a table with the script's source and line.
local function located(problem)
  local source, line = host.where()
  if type(problem) ~= 'table' then return {err = 'ERR ' .. tostring(problem), source = source, line = line} end
  local is_counted = rawget(problem, 'ignore_error_stats_update')
  local text = rawget(problem, 'err')
  return {err = type(text) == 'number' and tostring(text) or text, ignore_error_stats_update = is_counted, source = source, line = line}
end

math.random, math.randomseed = host.random, host.randomseed
seal(getmetatable(''))

local redis, loading_redis = host.constants(), host.constants()
for _, name in next, {
  'call', 'pcall', 'error_reply', 'status_reply', 'sha1hex', 'setresp', 'set_repl', 'log', 'acl_check_cmd',
} do redis[name] = host[name] end
function redis.replicate_commands() return true end
function redis.breakpoint() return false end
function redis.debug() end
loading_redis.log, loading_redis.register_function = host.log, host.register_function

local globals = {
  redis = redis, server = redis, valkey = redis, os = {clock = os.clock}, pcall = sandbox.pcall,
  bit = host.bit, cjson = host.cjson, cmsgpack = host.cmsgpack, struct = host.struct,
  __redis__err__handler = located, __server__err__handler = located,
}
for _, name in next, {
  '_VERSION', 'assert', 'collectgarbage', 'coroutine', 'error', 'gcinfo', 'getmetatable', 'ipairs', 'load', 'loadstring',
  'math', 'next', 'pairs', 'rawequal', 'rawget', 'rawset', 'select', 'setmetatable', 'string', 'table', 'tonumber',
  'tostring', 'type', 'unpack', 'xpcall',
} do globals[name] = _G[name] end
globals._G = strict(globals)
for _, value in next, globals do
  if type(value) == 'table' then seal(value) end
end

seal(strict(loading_redis))
local loading = strict{redis = loading_redis, server = loading_redis, valkey = loading_redis}
local function_meta = {__index = globals, __metatable = seal{}}

return {
  eval_globals = globals,
  function_globals = seal(setmetatable({}, function_meta)),
  -- Each of these returns whether the code has succeeded, and its result or its error.
  run = sandbox.runner(globals, located),
  run_function = function(run, keys, args)
    return xpcall(function() return (run(keys, args)) end, located)
  end,
  load_library = function(code)
    function_meta.__index = loading
    local ok, result = xpcall(code, located)
    function_meta.__index = globals
    return ok, result
  end,
}
