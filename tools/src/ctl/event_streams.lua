-- Puts a restored event stream, KEYS[1], in front of the live one, KEYS[2].
-- Each call copies some live entries behind the restored ones, and returns 0. The last call
-- replaces the live stream, and returns 1. If the live entries stay as they are, it returns 2 plus
-- the number of unread events that may be left out.
local restored, live = KEYS[1], KEYS[2]
local BATCH = 1000
-- This group of the restored stream holds the id of the last live entry that was copied.
local CURSOR = 'quoring-ctl:merge'

local function map(list)
  local result = {}
  for at = 1, #list, 2 do result[list[at]] = list[at + 1] end
  return result
end

local function groups(key)
  local result = {}
  for _, group in ipairs(redis.call('XINFO', 'GROUPS', key)) do result[group[2]] = map(group) end
  return result
end

local function ms(id) return tonumber(id:match('%d+')) end

local function has_entry(key, entry)
  return entry and cjson.encode(redis.call('XRANGE', key, entry[1], entry[1])[1]) == cjson.encode(entry)
end

if redis.call('RENAMENX', restored, live) == 1 then return 1 end
local old, new = map(redis.call('XINFO', 'STREAM', restored)), map(redis.call('XINFO', 'STREAM', live))
local old_groups, new_groups = groups(restored), groups(live)
local last_ms = ms(old['last-generated-id'])

if not old_groups[CURSOR] then
  local overlaps = has_entry(restored, new['first-entry']) or has_entry(live, old['first-entry'])
  -- A live stream that has been trimmed has no room for older entries.
  if overlaps or old.length == 0 or new['entries-added'] > new.length then
    local unread = 0
    local is_contained = has_entry(live, old['last-entry'])
    for name, group in pairs(is_contained and {} or old_groups) do
      unread = math.max(unread, math.min(old.length, (group.lag or old.length) + group.pending))
      if not new_groups[name] then redis.call('XGROUP', 'CREATE', live, name, 0) end
    end
    redis.call('DEL', restored)
    return 2 + unread
  end
  redis.call('XGROUP', 'CREATE', restored, CURSOR, 0)
  return 0
end

local after = '(' .. old_groups[CURSOR]['last-delivered-id']
local entries = redis.call('XRANGE', live, after, '+', 'COUNT', BATCH)
for _, entry in ipairs(entries) do
  -- Both streams may have used the ids of one millisecond.
  local id = ms(entry[1]) > last_ms and entry[1] or string.format('%d-*', last_ms)
  redis.call('XADD', restored, id, unpack(entry[2]))
end
if #entries == BATCH then
  redis.call('XGROUP', 'SETID', restored, CURSOR, entries[BATCH][1])
  return 0
end

redis.call('XGROUP', 'DESTROY', restored, CURSOR)
for name, group in pairs(new_groups) do
  if not old_groups[name] then
    -- Its pending entries are delivered again.
    local pending = redis.call('XPENDING', live, name)[2]
    local id = pending and string.format('%d', ms(pending) - 1) or group['last-delivered-id']
    redis.call('XGROUP', 'CREATE', restored, name, id)
  end
  -- Otherwise the deletion would count as a loss.
  redis.call('XGROUP', 'DESTROY', live, name)
end
redis.call('DEL', live)
redis.call('RENAME', restored, live)
return 1
