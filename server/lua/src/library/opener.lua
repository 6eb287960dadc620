
-- The rest of the prelude: it returns the function that runs the top level of a library.
-- That code sees only `redis.register_function` and its like. Its functions see all globals.
local flag_bits = {
  ["no-writes"] = 1, ["allow-oom"] = 2, ["allow-stale"] = 4, ["no-cluster"] = 8,
  ["allow-cross-slot-keys"] = 16, rollback = 32,
}
local field_types = {
  function_name = "string", description = "string", callback = "function", flags = "table",
}

local function demand(holds, text)
  if not holds then error({ err = "ERR " .. text }, 0) end
end

local function as_text(value)
  return type(value) == "number" and tostring(value) or value
end

local function named_fields(called, given)
  demand(type(given) == "table", "calling " .. called .. " with a single argument is only "
    .. "applicable to Lua table (representing named arguments).")
  local fields = {}
  for key, value in next, given do
    demand(type(as_text(key)) == "string",
      "named argument key given to " .. called .. " is not a string")
    local name = string.lower(key)
    local wanted = field_types[name]
    demand(wanted, "unknown argument given to " .. called)
    fields[name] = as_text(value)
    demand(type(fields[name]) == wanted, name == "flags"
      and "flags argument to " .. called .. " must be a table representing function flags"
      or name .. " argument given to " .. called .. " must be a " .. wanted)
  end
  demand(fields.function_name, called .. " must get a function name argument")
  demand(fields.callback, called .. " must get a callback argument")
  return fields
end

local function declaration(called, ...)
  local count, first, second = select("#", ...), ...
  demand(count == 1 or count == 2, "wrong number of arguments to " .. called)
  local fields = count == 1 and named_fields(called, first)
    or { function_name = as_text(first), callback = second }
  demand(type(fields.function_name) == "string",
    "first argument to " .. called .. " must be a string")
  demand(type(fields.callback) == "function",
    "second argument to " .. called .. " must be a function")
  fields.bits = 0
  for _, flag in ipairs(fields.flags or {}) do
    local flag_bit = type(flag) == "string" and flag_bits[string.lower(flag)]
    demand(flag_bit, "unknown flag given")
    fields.bits = bit.bor(fields.bits, flag_bit)
  end
  demand(plain_find(fields.function_name, "^[%w_]+$"), "Library names can only contain letters, "
    .. "numbers, or underscores(_) and must be at least one character long")
  return fields
end

local function locked(fields)
  return freeze(setmetatable(fields, getmetatable(globals)))
end

return function(top_level)
  local declared, names, scope = {}, {}, {}
  local function interface(own_name)
    local called, fields = own_name .. ".register_function", { log = redis.log }
    for name, value in pairs(redis) do
      if type(value) ~= "function" and not plain_find(name, "^REPL") then fields[name] = value end
    end
    function fields.register_function(...)
      demand(scope.__index ~= globals, called .. " can only be called on FUNCTION LOAD command")
      local one = declaration(called, ...)
      demand(not names[string.lower(one.function_name)], "Function already exists in the library")
      names[string.lower(one.function_name)] = true
      table.insert(declared, one)
    end
    return locked(fields)
  end
  local environment = freeze(setmetatable({}, scope))
  scope.__index = locked({
    redis = interface("redis"), server = interface("server"), _G = locked({}), __arg = pack,
  })
  set_environment(top_level, environment)()
  scope.__index = globals
  return declared, environment
end
