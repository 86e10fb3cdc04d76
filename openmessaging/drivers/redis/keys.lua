#!lua flags=allow-oom
-- Bring the index by key of a stream up to date, by a bounded step, and answer requests from it.
-- KEYS: the stream, its index.
-- ARGV: 1 if the stream is a table; the most entries to index; then for each request `k` and a key or `s` and a subject,
-- and the lowest offset.
-- Returns a status, followed by an answer for each request unless the status is `behind`.
--
-- The index is one sorted set, so that it is evicted as a whole or not at all. All scores are 0, and the members are:
--   c<id>                                the last entry that was indexed
--   k<length>:<key><offset>              an entry with this key; in a table only the newest, unless it is a deletion
--   s<length>:<subject><offset>/<name>   the same entry of a table, whose key is <subject>/<name>
-- An offset has 16 hexadecimal digits.

local stream, index = KEYS[1], KEYS[2]
local is_table, step = ARGV[1] == '1', tonumber(ARGV[2])

local PAGE = 1000
local MAX_BYTES = 4194304 -- A step or an answer ends after so many bytes of bodies.
local SWEPT = 250 -- The members that a sweep looks at, on either side of its place.
local CHUNK = 32 -- The entries to read at once. Their size is not known before.

-- ---- ids and members ---------------------------------------------------------------------------------------------

-- Returns nil for the id that another program has chosen, if it is out of range.
local function offset_of(id)
  local ms, sequence = string.match(id, '(%d+)-(%d+)')
  ms, sequence = tonumber(ms), tonumber(sequence)
  if ms < 2 ^ 43 and sequence < 2 ^ 20 then return string.format('%011x%05x', ms, sequence) end
end

local function id_of(offset)
  return string.format('%d-%d', tonumber(string.sub(offset, 1, 11), 16), tonumber(string.sub(offset, 12), 16))
end

local function is_before(id, other)
  local ms, sequence = string.match(id, '(%d+)-(%d+)')
  local other_ms, other_sequence = string.match(other, '(%d+)-(%d+)')
  if ms ~= other_ms then return tonumber(ms) < tonumber(other_ms) end
  return tonumber(sequence) < tonumber(other_sequence)
end

local function prefix_of(kind, text)
  return kind .. #text .. ':' .. text
end

local function members_from(prefix, offset, count)
  return redis.call('ZRANGE', index, '[' .. prefix .. offset, '(' .. prefix .. 'g', 'BYLEX', 'LIMIT', 0, count)
end

local function table_members(key, offset)
  local subject = string.match(key, '^(.*)/') or ''
  return prefix_of('k', key) .. offset, prefix_of('s', subject) .. offset .. string.sub(key, #subject + 1)
end

local function entry_at(offset)
  local id = id_of(offset)
  return redis.call('XRANGE', stream, id, id)[1]
end

local function key_and_body(entry)
  local fields, key, body = entry[2], nil, nil
  for at = 1, #fields, 2 do
    local name = fields[at]
    if name == 'key' or name == 'oms-messageKey' then
      key = fields[at + 1]
    elseif name == 'body' then
      body = fields[at + 1]
    end
  end
  return key, body
end

local function size_of(entry)
  local _, body = key_and_body(entry)
  return #(body or '')
end

-- ---- following the stream ----------------------------------------------------------------------------------------

local function drop_index()
  local freed = redis.pcall('UNLINK', index) -- It does not block the server, but the account may lack it.
  if type(freed) == 'table' then redis.call('DEL', index) end
end

-- Whether the index still holds although its last entry is gone. It does not if the stream was purged or replaced.
local function was_compacted(last)
  local info, facts = redis.call('XINFO', 'STREAM', stream), {}
  for at = 1, #info, 2 do facts[info[at]] = info[at + 1] end

  local first, deleted = facts['first-entry'], facts['max-deleted-entry-id'] or facts['last-generated-id']
  return first and is_before(first[1], last) and not is_before(deleted, last)
end

local function add(entry)
  local key, body = key_and_body(entry)
  local offset = offset_of(entry[1])
  if not key or not offset then return end

  local prefix = prefix_of('k', key)
  if not is_table then
    redis.call('ZADD', index, 0, prefix .. offset)
    return
  end

  local older = members_from(prefix, '', 1)[1]
  if older then redis.call('ZREM', index, table_members(key, string.sub(older, -16))) end
  if body ~= '' then
    local by_key, by_subject = table_members(key, offset)
    redis.call('ZADD', index, 0, by_key, 0, by_subject)
  end
end

-- Returns how many entries it has indexed, and whether it has reached the end of the stream.
local function follow()
  local cursor = redis.call('ZRANGE', index, '[c', '(d', 'BYLEX', 'LIMIT', 0, 1)[1]
  local last = cursor and string.sub(cursor, 2)
  local entries = redis.call('XRANGE', stream, last or '-', '+', 'COUNT', CHUNK)

  local has_last = entries[1] and entries[1][1] == last
  if last and not has_last and not was_compacted(last) then
    drop_index()
    last = nil
    entries = redis.call('XRANGE', stream, '-', '+', 'COUNT', CHUNK)
  end

  local count, bytes = 0, 0
  while true do
    for _, entry in ipairs(entries) do
      if entry[1] ~= last then
        add(entry)
        bytes = bytes + size_of(entry)
        count = count + 1
        last = entry[1]
      end
    end

    if #entries < CHUNK or count >= step or bytes >= MAX_BYTES then break end
    entries = redis.call('XRANGE', stream, '(' .. last, '+', 'COUNT', CHUNK)
  end

  if count > 0 then
    redis.call('ZADD', index, 0, 'c' .. last)
    if cursor and cursor ~= 'c' .. last then redis.call('ZREM', index, cursor) end
  end
  return count, #entries < CHUNK
end

local function offset_in(member)
  local length, text_at = string.match(member, '^[ks](%d+):()')
  return length and string.sub(member, text_at + length, text_at + length + 15)
end

-- Returns how many members it has removed.
local function remove_trimmed(members)
  local first = redis.call('XRANGE', stream, '-', '+', 'COUNT', 1)[1]
  local floor = first and offset_of(first[1]) or 'g'

  local removed = 0
  for _, member in ipairs(members) do
    local offset = offset_in(member)
    if offset and offset < floor then removed = removed + redis.call('ZREM', index, member) end
  end
  return removed
end

local function remove_deleted(members)
  local bytes = 0
  for _, member in ipairs(members) do
    local offset = offset_in(member)
    local entry = offset and entry_at(offset)
    if entry then
      bytes = bytes + size_of(entry)
    elseif offset then
      redis.call('ZREM', index, member)
    end
    if bytes >= MAX_BYTES then return end
  end
end

-- Any client may trim the stream, so the members of entries that are gone are searched for, at a random place. That is
-- done only while at least a fifth of all members are such. Returns whether it was not necessary.
local function sweep()
  local size = redis.call('ZCARD', index)
  local needed = redis.call('XLEN', stream) * (is_table and 2 or 1)
  if size - 1 <= 1.25 * needed then return true end

  local rank = (redis.call('TIME')[2] * 104729) % size
  local members = redis.call('ZRANGE', index, math.max(rank - SWEPT, 0), rank + SWEPT)
  if remove_trimmed(members) == 0 then remove_deleted(members) end
  return false
end

-- ---- answering ---------------------------------------------------------------------------------------------------

-- Returns 1 if the key has more entries, and the entries.
local function read_key(key, start)
  local prefix, entries, bytes = prefix_of('k', key), {}, 0
  local members = members_from(prefix, start, PAGE + 1)

  for at, member in ipairs(members) do
    if at > PAGE or bytes >= MAX_BYTES then return {1, entries} end

    local entry = entry_at(string.sub(member, -16))
    if entry then
      bytes = bytes + size_of(entry)
      entries[#entries + 1] = entry
    else
      redis.call('ZREM', index, member) -- So the caller advances even if a whole page was trimmed.
    end
  end
  return {0, entries}
end

-- Returns the number of the subject's keys, and some of them as `<offset>/<name>`.
local function list_keys(subject, start)
  local prefix, listed = prefix_of('s', subject), {}

  for _, member in ipairs(members_from(prefix, start, PAGE)) do
    local offset_and_name = string.sub(member, #prefix + 1)
    if entry_at(string.sub(offset_and_name, 1, 16)) then
      listed[#listed + 1] = offset_and_name
    else -- Its deletion has expired before it could be indexed.
      redis.call('ZREM', index, member)
    end
  end
  return {redis.call('ZLEXCOUNT', index, '[' .. prefix, '(' .. prefix .. 'g'), listed}
end

local status = 'current'
if redis.call('EXISTS', stream) == 0 then
  drop_index()
  status = 'missing'
else
  local count, is_at_end = follow()
  local is_upkeep = #ARGV == 2
  local is_swept = not (is_upkeep or count > 0) or sweep()

  if not is_at_end then return {'behind'} end
  if not is_swept then status = 'sweeping' end
end

local reply = {status}
for at = 3, #ARGV, 3 do
  local answer = ARGV[at] == 's' and list_keys or read_key
  reply[#reply + 1] = answer(ARGV[at + 1], ARGV[at + 2])
end
return reply
