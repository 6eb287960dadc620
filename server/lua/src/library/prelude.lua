-- Turns the globals of Luau into those of a script in Redis, and locks them.
local natives, null = ...
local globals, base, freeze = _G, natives.base, table.freeze
local pack = table.pack
local plain_pcall, plain_xpcall, set_environment = pcall, xpcall, setfenv

local function keep(library, names)
  local kept = {}
  for name in string.gmatch(names, "%S+") do kept[name] = true end
  for name in pairs(library) do
    if not kept[name] then library[name] = nil end
  end
end

keep(globals, [[_G assert coroutine error gcinfo getmetatable ipairs math next pairs rawequal rawget
  rawset select setmetatable string table tonumber tostring type unpack]])
keep(coroutine, "create resume running status wrap yield")
keep(string, "byte char find format gmatch gsub len lower match rep reverse sub upper")
keep(table, "concat foreach foreachi getn insert maxn remove sort")
keep(math, [[abs acos asin atan atan2 ceil cos cosh deg exp floor fmod frexp huge ldexp log log10 max
  min modf pi pow rad sin sinh sqrt tan tanh]])

math.mod, math.random, math.randomseed = math.fmod, base.random, base.randomseed
string.gfind, string.dump, string.rep, string.sub = string.gmatch, base.dump, base.rep, base.sub
globals._VERSION = "Lua 5.1"
-- Builds the implicit `arg`: see dialect.rs.
globals.__arg = pack
globals.os = { clock = base.clock }
globals.collectgarbage, globals.loadstring = base.collectgarbage, base.loadstring

-- In a replacement, Lua 5.1 takes any character behind a percent sign as itself.
local plain_gsub, plain_find = string.gsub, string.find
local function unescape(sign)
  if sign == "" then return "\0" end
  return not plain_find(sign, "[%d%%]") and sign
end

function string.gsub(text, pattern, replacement, most)
  if type(replacement) == "string" and plain_find(replacement, "%", 1, true) then
    replacement = plain_gsub(replacement, "%%(.?)", unescape)
  end
  local ok, result, count = plain_pcall(plain_gsub, text, pattern, replacement, most)
  if ok then return result, count end
  error(result, type(replacement) == "function" and 0 or 2)
end

function globals.load(next_piece, name)
  local pieces = {}
  for piece in function() return next_piece() end do
    if piece == "" then break end
    table.insert(pieces, piece)
  end
  return base.loadstring(table.concat(pieces), name or "=(load)")
end

-- The error of a command is a table, of which pcall gives the text.
local function caught(ok, ...)
  if ok then return true, ... end
  local problem = ...
  if type(problem) == "table" and type(rawget(problem, "err")) == "string" then
    return false, problem.err
  end
  return false, base.reword(problem)
end

function globals.pcall(...) return caught(plain_pcall(...)) end

function globals.xpcall(body, handler)
  return plain_xpcall(body, function(problem) return handler(base.reword(problem)) end)
end

local redis, cjson = natives.redis, natives.cjson
redis.LOG_DEBUG, redis.LOG_VERBOSE, redis.LOG_NOTICE, redis.LOG_WARNING = 0, 1, 2, 3
redis.REPL_NONE, redis.REPL_AOF, redis.REPL_SLAVE, redis.REPL_REPLICA, redis.REPL_ALL = 0, 1, 2, 2, 3
redis.REDIS_VERSION, redis.REDIS_VERSION_NUM, redis.SERVER_NAME = "7.4.0", 0x070400, "quoring"
cjson.null, cjson._NAME, cjson._VERSION = null, "cjson", "2.1.0"
function cjson.new() return cjson end
globals.bit, globals.cjson, globals.cmsgpack = natives.bit, cjson, natives.cmsgpack
globals.redis, globals.struct = redis, natives.struct

for _, library in pairs(globals) do
  if type(library) == "table" and library ~= globals then freeze(library) end
end
globals.server = redis
freeze(getmetatable(""))
freeze(setmetatable(globals, freeze({
  __index = function(_, name)
    local shown = type(name) == "string" and name or type(name)
    error("Script attempted to access nonexistent global variable '" .. shown .. "'", 2)
  end,
})))
