-- The request, the clock, and helpers for streams. Every script begins with this file.
--
-- ARGV[1] is the request, as JSON. The other arguments are the fields of entries, which it refers to by position.

local call = redis.call
local request = cjson.decode(ARGV[1])

local clock = call('TIME')
local now = clock[1] * 1000 + math.floor(clock[2] / 1000)

local STEP = 200 -- the most entries or rows that one loop visits, so that no script blocks the server for long
local DAY = 86400000

local WAITING = 'oms-waiting' -- the consumer that holds entries until their retry
local MOVING = 'oms-31536000000-moving' -- holds entries while their effects are stored in other slots

local function arguments_of(write)
  return {unpack(ARGV, write.first, write.last)}
end

local function to_map(flat)
  local map = {}
  for at = 1, #flat, 2 do map[flat[at]] = flat[at + 1] end
  return map
end

-- Decodes a JSON object that any client may have written. Returns an empty table for anything else.
local function to_object(text)
  local is_json, value = pcall(cjson.decode, text)
  return is_json and type(value) == 'table' and value or {}
end

-- Returns a function that computes its result for each argument once in a script. Formatting a number is slow.
local function remembered(compute)
  local results = {}
  return function(argument)
    local result = results[argument]
    if not result then
      result = compute(argument)
      results[argument] = result
    end
    return result
  end
end

local function to_count(value)
  local number = value and tonumber(value)
  return number and number >= 0 and number < 1e13 and math.floor(number) or nil
end

-- As `to_count`, for a due time or a delay, which may reach the year 9999.
local function to_time(value)
  local number = tonumber(value)
  return number and number >= 0 and number < 1e15 and math.floor(number) or nil
end

-- Rounds up to seconds, since accounts are granted EXPIRE but not PEXPIRE.
local seconds_of = remembered(function(ms) return string.format('%.0f', math.ceil(ms / 1000)) end)

local function expire(key, ms)
  call('EXPIRE', key, seconds_of(ms))
end

local function unlink(key)
  if type(redis.pcall('UNLINK', key)) == 'table' then call('DEL', key) end -- The account may lack UNLINK.
end

local function split_id(id)
  local ms, sequence = string.match(id, '(%d+)-(%d+)')
  return tonumber(ms), tonumber(sequence)
end

local function is_before(id, other)
  local ms, sequence = split_id(id)
  local other_ms, other_sequence = split_id(other)
  return ms < other_ms or (ms == other_ms and sequence < other_sequence)
end

local Stream = {}

function Stream.fields(stream, id)
  local entry = call('XRANGE', stream, id, id)[1]
  return entry and entry[2]
end

-- Returns the id of a group's last delivered entry, or nil if there is no such group.
function Stream.delivered(stream, group)
  for _, info in ipairs(redis.pcall('XINFO', 'GROUPS', stream)) do
    if info[2] == group then return info[8] end
  end
end

-- Returns the consumer that holds an entry, the number of its deliveries and the ms since the last, or nil.
function Stream.holder(stream, group, id)
  local pending = redis.pcall('XPENDING', stream, group, id, id, '1')[1]
  if pending then return pending[2], pending[4], pending[3] end
end

function Stream.is_settled(stream, group, id, delivered)
  return delivered ~= nil and not is_before(delivered, id) and not Stream.holder(stream, group, id)
end

-- Returns whether any of `groups`, which is a reply to XINFO, needs an entry.
-- Redis cannot tell a group's lag once its last delivered entry is deleted, so that one is needed too.
function Stream.is_needed(stream, groups, id)
  for _, group in ipairs(groups) do
    if not is_before(id, group[8]) or Stream.holder(stream, group[2], id) then return true end
  end
  return false
end

-- Returns the fields of an entry that a group has yet to settle, or nil.
function Stream.unsettled(stream, group, id)
  if Stream.is_settled(stream, group, id, Stream.delivered(stream, group)) then return nil end
  return Stream.fields(stream, id)
end

-- Gives a pending entry to another consumer. Returns false if the entry was deleted.
function Stream.hand_over(stream, group, id, consumer, deliveries)
  return #call('XCLAIM', stream, group, consumer, 0, id, 'RETRYCOUNT', deliveries, 'JUSTID') > 0
end

-- Returns the next entries after an id. Those that `group` has settled come without their fields.
function Stream.read(stream, group, after)
  local entries = redis.pcall('XRANGE', stream, '(' .. (after or '0-0'), '+', 'COUNT', STEP)
  if #entries == 0 then return {} end -- also if the account may not read it

  local delivered = group and Stream.delivered(stream, group)
  for _, entry in ipairs(entries) do
    if Stream.is_settled(stream, group, entry[1], delivered) then entry[2] = {} end
  end
  return entries
end

function Stream.retry_set(stream, group)
  return request.prefix .. 'retry/' .. stream .. '/' .. group
end
