"""Lua scripts, which Redis runs and logs atomically.

A script refuses a request with an error (in `PUT`, a string) that starts with `OMS`.
"""

from __future__ import annotations

EVEN_IF_FULL = "#!lua flags=allow-oom\n"
"""The first line of a script that may write on a server at `maxmemory`."""

_TOMBSTONES = """
local function now()
  local time = redis.call('TIME')
  return time[1] * 1000 + math.floor(time[2] / 1000)
end

-- Delete up to `limit` tombstones that are older than `age` ms, and return how many.
local function drop_tombstones(stream, newest, tombstones, age, limit)
  local keys = redis.call('ZRANGE', tombstones, '-inf', now() - age - 1, 'BYSCORE', 'LIMIT', 0, limit)
  for _, key in ipairs(keys) do
    redis.call('XDEL', stream, redis.call('HGET', newest, key) or '0-1')
    redis.call('HDEL', newest, key)
    redis.call('ZREM', tombstones, key)
  end
  return #keys
end
"""

DROP_TOMBSTONES = f"""{_TOMBSTONES}
-- KEYS: a stream, the newest entries of its queue, its tombstones. ARGV: their age in ms, and the most to delete.
return drop_tombstones(KEYS[1], KEYS[2], KEYS[3], tonumber(ARGV[1]), ARGV[2])
"""

_PUT = """
-- Run steps, each atomically. A step adds batches to streams and acknowledges entries.
-- KEYS: this client's marker, then the keys that the steps refer to by index.
-- ARGV: the call's number; the steps as JSON (see `sender.py`); then for each message the number of its arguments,
-- followed by its field names and values.
-- Returns one result per step: the reason for refusing it, or for each batch the id of its first entry. For a
-- duplicate batch that is `=` and the position of the original.
-- The marker stores the number and result of the client's last call, so that a retry gets the same result.
local number = redis.call('HGET', KEYS[1], 'number')
if number and tonumber(number) >= tonumber(ARGV[1]) then
  redis.call('EXPIRE', KEYS[1], 600) -- write something, so that WAIT also covers the first attempt
  return redis.call('HGET', KEYS[1], 'answer')
end
local at = 3

-- Check a named producer's batch for being a duplicate. A sorted set has its recent batches as
-- 'PRODUCER FIRST LAST PLACE', where FIRST and LAST are sequence numbers padded to 20 digits.
local function numbered(by)
  local near = redis.call('ZRANGE', KEYS[by.batches], '(' .. by.id .. ' ' .. by.last .. '!', '[' .. by.id .. ' ',
    'BYLEX', 'REV', 'LIMIT', 0, 1)[1]
  if near then
    local first, last, place = string.match(near, '^%d+ (%d+) (%d+) (.*)')
    if first <= by.first and by.last <= last then return '=' .. first .. ' ' .. place end
    if by.first <= last then return 'OMSPART' end
  end
  local floor = redis.call('HGET', KEYS[by.producers], by.id .. '/floor')
  if floor and by.first <= floor then return by.last <= floor and '=' or 'OMSPART' end
end

local function number_stored(by, place)
  local batches, from, to = KEYS[by.batches], '[' .. by.id .. ' ', '(' .. by.id .. '!'
  redis.call('ZADD', batches, 0, table.concat({by.id, by.first, by.last, place}, ' '))
  local oldest = redis.call('ZRANGE', batches, to, from, 'BYLEX', 'REV', 'LIMIT', 256, 1)[1]
  if oldest then
    redis.call('ZREM', batches, oldest)
    redis.call('HSET', KEYS[by.producers], by.id .. '/floor', string.match(oldest, '^%d+ %d+ (%d+)'))
  end
end

local function keyed(once)
  local stored = redis.call('ZSCORE', KEYS[once.times], once.key)
  local place = stored and tonumber(stored) >= now() - once.window and redis.call('HGET', KEYS[once.places], once.key)
  return place and '=- ' .. place
end

local function key_stored(once, place)
  local times, places, time = KEYS[once.times], KEYS[once.places], now()
  redis.call('ZADD', times, time, once.key)
  redis.call('HSET', places, once.key, place)
  for _, old in ipairs(redis.call('ZRANGE', times, '-inf', time - once.window - 1, 'BYSCORE', 'LIMIT', 0, 10)) do
    redis.call('ZREM', times, old)
    redis.call('HDEL', places, old)
  end
  for _, key in ipairs({times, places}) do redis.call('EXPIRE', key, math.ceil(once.window / 1000) + 600) end
end

-- A stream that was deleted to make way for Celery must not come back. The account may lack the right to ask.
local function is_celery_queue(key)
  local binding = key .. string.char(6, 22, 6, 22) .. key
  return redis.pcall('SISMEMBER', '_kombu.binding.' .. key, binding) == 1
end

local function refusal(step)
  for _, batch in ipairs(step.batches) do
    local known, kind = redis.call('HGET', KEYS[batch.registry], batch.queue), redis.call('TYPE', KEYS[batch.stream]).ok
    if kind ~= 'stream' and kind ~= 'none' then return 'OMSTYPE' end
    if not known and kind == 'stream' then known = '1' end
    local options = redis.call('HGET', KEYS[batch.config], batch.queue .. '/options') or ''
    if tonumber(known or 0) ~= batch.partitions or options ~= batch.options then return 'OMSCHANGED' end
    if kind == 'none' and is_celery_queue(KEYS[batch.stream]) then return 'OMSCHANGED' end
    local by = batch.numbers
    if by and tonumber(redis.call('HGET', KEYS[by.producers], by.id) or 0) > by.epoch then return 'OMSFENCED' end
    if by and numbered(by) == 'OMSPART' then return 'OMSPART' end
  end
  for _, held in ipairs(step.acks) do
    for _, entry in ipairs(held.entries) do
      local row = redis.pcall('XPENDING', KEYS[held.stream], held.group, entry[1], entry[1], 1)[1]
      if not row or string.sub(row[2], -#held.token) ~= held.token or row[4] ~= entry[2] then return 'OMSLEASE' end
    end
  end
end

-- Compaction: delete the previous entry with the same message key. From the index `arguments` on, ARGV has the new
-- entry's argument count, 'body', the body, 'key' and the key.
local function replace(batch, arguments, id)
  local newest, key = KEYS[batch.compact.newest], batch.compact.partition .. ARGV[arguments + 4]
  local older = redis.call('HGET', newest, key)
  if older and older ~= id then redis.call('XDEL', KEYS[batch.stream], older) end
  redis.call('HSET', newest, key, id)
  if ARGV[arguments + 2] == '' then
    redis.call('ZADD', KEYS[batch.compact.tombstones], now(), key)
  elseif older then
    redis.call('ZREM', KEYS[batch.compact.tombstones], key)
  end
end

local function add(batch)
  local stream, stop, stop_one = KEYS[batch.stream], at + batch.arguments, at + ARGV[at]
  local first = redis.call('XADD', stream, '*', unpack(ARGV, at + 1, stop_one))
  if batch.compact then replace(batch, at, first) end
  local next = stop_one + 1
  if next < stop then
    local ms, sequence = string.match(first, '(%d+)-(%d+)')
    while next < stop do
      sequence, stop_one = sequence + 1, next + ARGV[next]
      local id = redis.call('XADD', stream, ms .. '-' .. sequence, unpack(ARGV, next + 1, stop_one))
      if batch.compact then replace(batch, next, id) end
      next = stop_one + 1
    end
  end
  if batch.compact then
    local compact = batch.compact
    drop_tombstones(stream, KEYS[compact.newest], KEYS[compact.tombstones], compact.age, batch.arguments)
  end
  if batch.maxlen then redis.call('XTRIM', stream, 'MAXLEN', batch.maxlen) end
  if batch.numbers then number_stored(batch.numbers, first .. ' ' .. batch.origin) end
  if batch.once then key_stored(batch.once, first .. ' ' .. batch.origin) end
  return first
end

-- An acknowledged job may leave a place in its lane, which the next claim frees. See `jobs/lua/lib/places.lua`.
local function wake_workers(running, wakeups)
  if not running or redis.call('EXISTS', KEYS[running]) == 0 then return end

  redis.call('XADD', KEYS[wakeups], 'MINID', '~', now() - 60000, '*', 'key', '')
  redis.call('EXPIRE', KEYS[wakeups], 60)
end

local answers = {}
for index, step in ipairs(cjson.decode(ARGV[2])) do
  local refused, places = refusal(step), {}
  for _, batch in ipairs(step.batches) do
    if not refused then
      places[#places + 1] = batch.numbers and numbered(batch.numbers) or batch.once and keyed(batch.once) or add(batch)
    end
    at = at + batch.arguments
  end
  for _, held in ipairs(refused and {} or step.acks) do
    for _, entry in ipairs(held.entries) do redis.call('XACK', KEYS[held.stream], held.group, entry[1]) end
    wake_workers(unpack(held.job_keys))
  end
  answers[index] = refused or table.concat(places, ',')
end
local answer = table.concat(answers, '|')
redis.call('HSET', KEYS[1], 'number', ARGV[1], 'answer', answer)
redis.call('EXPIRE', KEYS[1], 600)
return answer
"""
PUT = _TOMBSTONES + _PUT

OPEN_PRODUCER = """
-- Increment a named producer's epoch. KEYS: the producer's hash. ARGV: the id to use if the producer is new, and a
-- token that identifies this call, so that a retry does not increment again. Returns all fields of the hash.
redis.call('HSETNX', KEYS[1], 'id', ARGV[1])
if redis.call('HGET', KEYS[1], 'token') ~= ARGV[2] then redis.call('HINCRBY', KEYS[1], 'epoch', 1) end
redis.call('HSET', KEYS[1], 'token', ARGV[2])
return redis.call('HGETALL', KEYS[1])
"""

ENLIST = """
-- Record that a named producer sends to a queue. KEYS: the producer's hash. ARGV: its id (empty if unknown), epoch,
-- queue. Returns its id, or nil if a newer producer has taken the name.
if ARGV[1] ~= '' and redis.call('HSETNX', KEYS[1], 'id', ARGV[1]) == 1 then -- the server has lost its data
  redis.call('HSET', KEYS[1], 'epoch', ARGV[2])
end
local id, epoch = unpack(redis.call('HMGET', KEYS[1], 'id', 'epoch'))
if epoch ~= ARGV[2] or (ARGV[1] ~= '' and id ~= ARGV[1]) then return false end
redis.call('HSET', KEYS[1], ARGV[3], 1)
return id
"""

FENCE = """
-- Fence off a named producer's earlier epochs in a queue. KEYS: the queue's producer hash and its set of batches.
-- ARGV: id, epoch. Returns the last sequence number that the producer has stored in the queue.
if tonumber(redis.call('HGET', KEYS[1], ARGV[1]) or 0) <= tonumber(ARGV[2]) then
  redis.call('HSET', KEYS[1], ARGV[1], ARGV[2])
end
local last = redis.call('ZRANGE', KEYS[2], '(' .. ARGV[1] .. '!', '[' .. ARGV[1] .. ' ', 'BYLEX', 'REV', 'LIMIT', 0, 1)
return last[1] and string.match(last[1], '^%d+ %d+ (%d+)') or false
"""

CLAIM = """
-- Claim entries whose retry is due or whose lease has expired.
-- KEYS: the stream and the retry set of each partition, then the queue's hash of groups.
-- ARGV: 1 group, 2 consumer, 3 maximum count, 4 lease in ms for consumers of other libraries, 5 the consumer that holds
-- entries awaiting a retry, 6 the partition after which reading starts, 7 burst in ms, 8-10 the hash fields for pause,
-- rate limit and last delivery, 11 the hash field for the last scan for expired leases, 12 ms between such scans,
-- 13 the most expired entries to claim, 14 the group's most deliveries.
-- Returns the ms until the next entry may be due (-1 if unknown); the partition, id, attempt and fields of each claimed
-- entry; 1 if the group is paused or rate-limited; and 1 if released or expired entries may be left, which come first.
-- A rate-limited group also reads its new entries here, by the algorithm of `broker/receiving/throttle.py`.
local group, me, left, waiting = ARGV[1], ARGV[2], tonumber(ARGV[3]), ARGV[5]
local time = redis.call('TIME')
local now = time[1] * 1000 + math.floor(time[2] / 1000)
local found, soonest, groups = {}, -1, KEYS[#KEYS]
local expired_left, urgent = tonumber(ARGV[13]), 0
local paused, rate, last, swept = unpack(redis.call('HMGET', groups, ARGV[8], ARGV[9], ARGV[10], ARGV[11]))
if paused then return {-1, found, 1, 0} end
-- The scan for expired leases visits every consumer, so in a large group only one consumer scans per interval.
local sweeps, visited = not swept or math.abs(now - swept) >= tonumber(ARGV[12]), 0
local interval, turn = rate and 1000 / rate, nil
if interval then
  last = tonumber(last) or -interval
  if last > now + 1 then -- the clock was set back
    last = now
    redis.call('HSET', groups, ARGV[10], string.format('%.3f', last))
  end
  turn = last + interval
  if now < turn then return {math.ceil(turn - now), found, 1, 0} end
  if now - turn > tonumber(ARGV[7]) then turn = now - math.floor(ARGV[7] / interval) * interval end
  left = math.min(left, math.floor((now - turn) / interval) + 1)
end
local function take(at, id, idle)
  local entry = redis.call('XCLAIM', KEYS[at], group, me, idle, id)[1]
  if entry then
    local row = redis.call('XPENDING', KEYS[at], group, id, id, 1)[1]
    found[#found + 1] = {(at - 1) / 2, id, row[4], entry[2]}
    left = left - 1
  end
end
for at = 1, #KEYS - 1, 2 do
  local stream, retry = KEYS[at], KEYS[at + 1]
  local first = redis.call('ZRANGE', retry, 0, 0, 'WITHSCORES')[2]
  if first and tonumber(first) <= now and left > 0 then
    for _, id in ipairs(redis.call('ZRANGE', retry, '-inf', now, 'BYSCORE', 'LIMIT', 0, left)) do
      redis.call('ZREM', retry, id)
      take(at, id, 0)
    end
    first = redis.call('ZRANGE', retry, 0, 0, 'WITHSCORES')[2]
  end
  if first and tonumber(first) <= 0 then urgent = 1 end
  for _, found_consumer in ipairs(sweeps and redis.call('XINFO', 'CONSUMERS', stream, group) or {}) do
    local name, pending, idle = found_consumer[2], found_consumer[4], found_consumer[6]
    visited = visited + 1
    if name ~= waiting and pending > 0 and left > 0 and expired_left > 0 then
      local lease = string.match(name, '^oms%-(%d+)%-') or ARGV[4]
      local most = math.min(left, expired_left)
      for _, row in ipairs(redis.call('XPENDING', stream, group, 'IDLE', lease, '-', '+', most, name)) do
        take(at, row[1], lease)
        expired_left = expired_left - 1
        -- If its last delivery crashes the consumer, it must not make dead letters of the entries behind it.
        if row[4] == ARGV[14] - 1 then
          expired_left = 0
          break
        end
      end
    elseif name ~= me and pending == 0 and idle > 60000 and string.sub(name, 1, 4) == 'oms-' then
      redis.call('XGROUP', 'DELCONSUMER', stream, group, name)
    end
  end
  if first and (soonest < 0 or first - now < soonest) then soonest = math.max(first - now, 0) end
end
if expired_left == 0 then urgent = 1 end
-- pcall: a server at maxmemory refuses this write, but consumers must go on.
if visited > 16 * (#KEYS - 1) / 2 and left > 0 and expired_left > 0 then redis.pcall('HSET', groups, ARGV[11], now) end
if not interval then return {soonest, found, 0, urgent} end
local partitions = (#KEYS - 1) / 2
for step = 1, partitions do
  local partition = (ARGV[6] + step) % partitions
  local read = left > 0
    and redis.call('XREADGROUP', 'GROUP', group, me, 'COUNT', left, 'STREAMS', KEYS[partition * 2 + 1], '>')
  for _, entry in ipairs(read and read[1][2] or {}) do
    found[#found + 1] = {partition, entry[1], 1, entry[2]}
    left = left - 1
  end
end
if #found > 0 then redis.call('HSET', groups, ARGV[10], string.format('%.3f', turn + (#found - 1) * interval)) end
return {soonest, found, 1, urgent}
"""

IDLE = """
-- Find out whether a group is without leases. KEYS: the stream and the retry set of each partition.
-- ARGV: group, the consumer that holds entries awaiting a retry.
-- Returns nil, or the ms until the next retry (-1: none) and each stream's last delivered id and pending count.
local time = redis.call('TIME')
local now = time[1] * 1000 + math.floor(time[2] / 1000)
local soonest, progress = -1, {}
for at = 1, #KEYS, 2 do
  for _, holder in ipairs(redis.call('XPENDING', KEYS[at], ARGV[1])[4] or {}) do
    if holder[1] ~= ARGV[2] then return false end
  end
  for _, group in ipairs(redis.call('XINFO', 'GROUPS', KEYS[at])) do
    if group[2] == ARGV[1] then progress[#progress + 1] = {group[8], group[6]} end
  end
  local first = redis.call('ZRANGE', KEYS[at + 1], 0, 0, 'WITHSCORES')[2]
  if first and (soonest < 0 or first - now < soonest) then soonest = math.max(first - now, 0) end
end
return {soonest, progress}
"""

TRANSFER = """
-- Transfer pending entries to another consumer. KEYS: stream, retry set.
-- ARGV: group, new owner, retry delay in ms (-1: schedule no retry), 1 to not count the attempt; then the current
-- owner and the id of each entry. Entries with another owner are skipped. Returns the number transferred.
local time = redis.call('TIME')
local now = time[1] * 1000 + math.floor(time[2] / 1000)
-- A released entry is due before all retries, and in the order of the stream. Equal scores are sorted as text, which is
-- the order of the ids if their sequence numbers have the same length.
local function due(id)
  if ARGV[3] ~= '0' or ARGV[4] ~= '1' then return now + ARGV[3] end
  local ms, sequence = string.match(id, '(%d+)-(%d+)')
  return string.format('%.0f', math.min(ms * 32 + #sequence - 2 ^ 52, 0))
end
local moved = 0
for at = 5, #ARGV, 2 do
  local id = ARGV[at + 1]
  local row = redis.call('XPENDING', KEYS[1], ARGV[1], id, id, 1, ARGV[at])[1]
  if row then
    redis.call('XCLAIM', KEYS[1], ARGV[1], ARGV[2], 0, id, 'RETRYCOUNT', math.max(row[4] - ARGV[4], 0), 'JUSTID')
    if ARGV[3] ~= '-1' then redis.call('ZADD', KEYS[2], due(id), id) end
    moved = moved + 1
  end
end
return moved
"""

TRIM = """
-- Apply retention. KEYS: stream, settings, groups of the queue. ARGV: queue. Returns the number of entries removed.
local text = redis.call('HGET', KEYS[2], ARGV[1])
if not text or redis.call('EXISTS', KEYS[1]) == 0 then return 0 end
local config = cjson.decode(text)
local time = redis.call('TIME')
local function before(one, other)
  local ms, sequence = string.match(one, '(%d+)-(%d+)')
  local others_ms, others_sequence = string.match(other, '(%d+)-(%d+)')
  ms, others_ms = tonumber(ms), tonumber(others_ms)
  return ms < others_ms or (ms == others_ms and tonumber(sequence) < tonumber(others_sequence))
end
local floor
if config.retention == 'consumed' then
  for _, group in ipairs(redis.call('XINFO', 'GROUPS', KEYS[1])) do
    local name, pending, needed = group[2], group[6], group[8]
    local settings = redis.call('HGET', KEYS[3], name)
    local alone = settings and cjson.decode(settings).broadcast
    if alone then
      for _, each in ipairs(redis.call('XINFO', 'CONSUMERS', KEYS[1], name)) do
        if each[6] < 86400000 then alone = false end
      end
    end
    if alone then
      redis.call('XGROUP', 'DESTROY', KEYS[1], name)
      redis.call('HDEL', KEYS[3], name)
    else
      if pending > 0 then
        needed = redis.call('XPENDING', KEYS[1], name)[2]
      else
        local ms, sequence = string.match(needed, '(%d+)-(%d+)')
        if #sequence > 15 then
          needed = (ms + 1) .. '-0'
        else
          needed = ms .. '-' .. (sequence + 1)
        end
      end
      if not floor or before(needed, floor) then floor = needed end
    end
  end
end
if type(config.retention_age) == 'number' then
  local oldest = (time[1] * 1000 + math.floor(time[2] / 1000) - math.floor(config.retention_age * 1000)) .. '-0'
  if not floor or before(floor, oldest) then floor = oldest end
end
return floor and redis.call('XTRIM', KEYS[1], 'MINID', floor) or 0
"""

SEEK = """
-- Seek a group to just after an entry; its leases end. KEYS: stream, retry set. ARGV: group, id, and the prefix
-- of the consumers that hold jobs which were read ahead. Those may have a whole backlog, so they are dropped at once.
for _, holder in ipairs(redis.call('XPENDING', KEYS[1], ARGV[1])[4] or {}) do
  if string.sub(holder[1], 1, #ARGV[3]) == ARGV[3] then
    redis.pcall('XGROUP', 'DELCONSUMER', KEYS[1], ARGV[1], holder[1])
  end
end
while true do
  local rows = redis.call('XPENDING', KEYS[1], ARGV[1], '-', '+', 1000)
  for _, row in ipairs(rows) do redis.call('XACK', KEYS[1], ARGV[1], row[1]) end
  if #rows < 1000 then break end
end
redis.call('DEL', KEYS[2])
return redis.call('XGROUP', 'SETID', KEYS[1], ARGV[1], ARGV[2])
"""

CREATE = """
-- Create a queue. KEYS: registry, settings, then its streams. ARGV: queue, partitions, settings, options, and the
-- options of a placeholder, which the queue replaces.
for at = 3, #KEYS do
  if redis.call('EXISTS', KEYS[at]) == 1 then return redis.error_reply('OMSTHERE ' .. KEYS[at]) end
end
if redis.call('HGET', KEYS[2], ARGV[1] .. '/options') == ARGV[5] then redis.call('HDEL', KEYS[1], ARGV[1]) end
if redis.call('HSETNX', KEYS[1], ARGV[1], ARGV[2]) == 0 then return redis.error_reply('OMSTHERE ' .. ARGV[1]) end
redis.call('HSET', KEYS[2], ARGV[1], ARGV[3], ARGV[1] .. '/options', ARGV[4])
redis.pcall('PERSIST', KEYS[2])
for at = 3, #KEYS do -- accounts that cannot read the registry find the queue by its streams
  redis.pcall('XGROUP', 'CREATE', KEYS[at], 'oms', '$', 'MKSTREAM')
  redis.pcall('XGROUP', 'DESTROY', KEYS[at], 'oms')
end
return 1
"""

ADD_PLACEHOLDER = """
-- Register a queue that has no stream, unless it exists. KEYS: registry, settings, its stream. ARGV: queue, options.
if redis.call('EXISTS', KEYS[3]) == 1 or redis.call('HSETNX', KEYS[1], ARGV[1], 1) == 0 then return 0 end
redis.call('HSET', KEYS[2], ARGV[1] .. '/options', ARGV[2])
redis.pcall('PERSIST', KEYS[2])
return 1
"""

DELETE = """
-- Delete a queue and all its keys. KEYS: registry, settings, its streams, its other keys. ARGV: queue, the name prefix
-- of retry sets, partitions, and the TTL in seconds for the settings hash once no queue is left (0: none).
for at = 3, #KEYS do
  if at < 3 + ARGV[3] and redis.call('EXISTS', KEYS[at]) == 1 then
    for _, group in ipairs(redis.call('XINFO', 'GROUPS', KEYS[at])) do
      redis.call('DEL', ARGV[2] .. KEYS[at] .. '/' .. group[2])
    end
  end
  redis.call('DEL', KEYS[at])
end
redis.call('HDEL', KEYS[2], ARGV[1], ARGV[1] .. '/options')
redis.call('HDEL', KEYS[1], ARGV[1])
if ARGV[4] ~= '0' and redis.call('EXISTS', KEYS[1]) == 0 then redis.call('EXPIRE', KEYS[2], ARGV[4]) end
return 1
"""

JOIN = """
-- Create a group on each stream that lacks it. KEYS: the queue's hash of groups, registry, then its streams.
-- ARGV: group, settings, 1 to replace stored settings, queue, partitions, consumer, then each stream's start id.
-- Returns the settings in effect.
-- A server at maxmemory refuses most writes, but consumers must still be able to join an existing group.
local function unless_full(...)
  local answer = redis.pcall(...)
  if type(answer) == 'table' and answer.err and not string.find(answer.err, 'OOM ', 1, true) then error(answer) end
end
local known = redis.call('HGET', KEYS[2], ARGV[4])
if not known and ARGV[5] == '1' and redis.call('EXISTS', KEYS[3]) == 1 then known = '1' end
if known ~= ARGV[5] then return redis.error_reply('OMSCHANGED ' .. ARGV[4]) end
for at = 3, #KEYS do
  local there = false
  if redis.call('EXISTS', KEYS[at]) == 1 then
    for _, group in ipairs(redis.call('XINFO', 'GROUPS', KEYS[at])) do there = there or group[2] == ARGV[1] end
  end
  if not there then redis.call('XGROUP', 'CREATE', KEYS[at], ARGV[1], ARGV[at + 4], 'MKSTREAM') end
  unless_full('XGROUP', 'CREATECONSUMER', KEYS[at], ARGV[1], ARGV[6])
end
local settings = ARGV[3] ~= '1' and redis.call('HGET', KEYS[1], ARGV[1]) or ARGV[2]
unless_full('HSET', KEYS[1], ARGV[1], settings)
return settings
"""

FORCE_GROUP = f"""{EVEN_IF_FULL}
-- Create a group on each stream that lacks it. KEYS: the streams. ARGV: group, start id. JOIN reports any failure.
for _, stream in ipairs(KEYS) do redis.pcall('XGROUP', 'CREATE', stream, ARGV[1], ARGV[2]) end
"""

REFUSED = """
-- Find the commands that the account may not run on KEYS[1]. ARGV: the commands, with `?` for the key.
local refused = {}
if not redis.acl_check_cmd then return refused end -- Other implementations of Redis may lack it.
for _, command in ipairs(ARGV) do
  local words = {}
  for word in string.gmatch(command, '%S+') do words[#words + 1] = word == '?' and KEYS[1] or word end
  if not redis.acl_check_cmd(unpack(words)) then refused[#refused + 1] = words[1] end
end
return refused
"""

LIKE_JOB_SCRIPTS = """#!lua flags=no-writes,allow-oom
-- Fail unless the server has what the job table's scripts need: flags, MessagePack, and undeclared keys in their slot.
return cmsgpack.pack(redis.call('TYPE', KEYS[1] .. '/undeclared').ok)
"""

UNPACK_ARGUMENTS = """
-- Goes before a script whose arguments come as one, an array of strings in Redis' protocol.
local ARGV = (function(packed)
  local arguments = {}
  local _, position, count = string.find(packed, '^%*(%d+)')
  for index = 1, tonumber(count) do
    local _, header_end, length = string.find(packed, '^..%$(%d+)..', position + 1)
    position = header_end + length
    arguments[index] = string.sub(packed, header_end + 1, position)
  end
  return arguments
end)(ARGV[1])
"""
