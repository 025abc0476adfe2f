-- Comes before each generated call. It shows values in a form that depends on no address and on no order of keys.

local function show(value, depth)
  local kind = type(value)
  if kind == 'string' then return '"' .. value .. '"' end
  if kind == 'number' then return value ~= value and 'NaN' or string.format('%.17g', value) end
  if value == cjson.null then return 'null' end
  if kind == 'nil' or kind == 'boolean' then return tostring(value) end
  if kind ~= 'table' or depth > 5 then return kind end
  local fields = {}
  for key, field in next, value do fields[#fields + 1] = show(key, depth + 1) .. '=' .. show(field, depth + 1) end
  table.sort(fields)
  return '{' .. table.concat(fields, ',') .. '}'
end

local function all(...)
  local shown = {}
  for at = 1, select('#', ...) do shown[at] = show((select(at, ...)), 0) end
  return table.concat(shown, ', ')
end

local function outcome(ok, result) return ok and 'returns ' .. result or 'raises ' .. all(result) end

-- The first results of an iterator.
local function drain(step, state, key)
  local rows = {}
  for first, second in step, state, key do
    rows[#rows + 1] = {first, second}
    if #rows == 20 then break end
  end
  return rows
end

-- Wraps a function that changes its first argument, so that the change is a result.
local function changing(change)
  return function(...) return all(change(...)), (...) end
end

local function nested(depth)
  local list = {}
  for _ = 2, depth do list = {list} end
  return list
end

-- Valkey keeps these settings from one script to the next.
math.randomseed(1)
cjson.encode_max_depth(1000)
cjson.decode_max_depth(1000)
cjson.encode_number_precision(14)
cjson.encode_keep_buffer(true)
cjson.encode_invalid_numbers(false)
cjson.decode_invalid_numbers(true)
cjson.encode_sparse_array(false, 2, 10)
