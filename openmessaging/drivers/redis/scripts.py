"""Lua scripts, which Redis runs and logs atomically.

A script refuses a request with an error (in `PUT`, a string) that starts with `OMS`.
"""

from __future__ import annotations

PUT = """
-- Add messages to streams. KEYS: marker, registry, then a stream per batch.
-- ARGV: number, all or each, 1 to renew the marker's TTL; per batch: queue, partitions, messages, arguments; then the
-- messages: how many arguments follow, names and values.
-- Returns, per batch, the id of its first entry or why it was refused.
-- The marker has the number and the result of this client's last call, so a repeated call gets the same result.
local before, answer = redis.call('HGET', KEYS[1], 'number'), {}
if before then
  if before == ARGV[1] then
    for each in string.gmatch(redis.call('HGET', KEYS[1], 'answer'), '[^|]+') do answer[#answer + 1] = each end
    return answer
  end
  if tonumber(before) > tonumber(ARGV[1]) then return {} end
end
local batches, at, refused = #KEYS - 2, 4, false
for batch = 1, batches do
  local wanted, known = ARGV[at + 1], redis.call('HGET', KEYS[2], ARGV[at])
  if known ~= wanted or batches > 1 then
    local kind = redis.call('TYPE', KEYS[batch + 2]).ok
    if not known and wanted == '1' and kind == 'stream' then known = '1' end
    if kind ~= 'stream' and kind ~= 'none' then
      answer[batch] = 'OMSTYPE ' .. kind
    elseif known ~= wanted then
      answer[batch] = known and 'OMSCHANGED' or 'OMSGONE'
    end
    refused = refused or answer[batch]
  end
  at = at + 4
end
local all = refused and ARGV[2] == 'all'
for batch = 1, batches do
  local stop = at + ARGV[batch * 4 + 3]
  if all or answer[batch] then
    answer[batch] = answer[batch] or refused
  else
    local stream, stop_one = KEYS[batch + 2], at + ARGV[at]
    local first = redis.call('XADD', stream, '*', unpack(ARGV, at + 1, stop_one))
    answer[batch], at = first, stop_one + 1
    if at < stop then
      local ms, sequence = string.match(first, '(%d+)-(%d+)')
      while at < stop do
        sequence, stop_one = sequence + 1, at + ARGV[at]
        redis.call('XADD', stream, ms .. '-' .. sequence, unpack(ARGV, at + 1, stop_one))
        at = stop_one + 1
      end
    end
  end
  at = stop
end
redis.call('HSET', KEYS[1], 'number', ARGV[1], 'answer', table.concat(answer, '|'))
if not before or ARGV[3] == '1' then redis.call('EXPIRE', KEYS[1], 600) end
return answer
"""

CLAIM = """
-- Claim entries whose retry is due or whose lease expired. KEYS: stream and retry set of each partition, then the
-- groups of the queue. ARGV: group, consumer, how many, the lease of other clients' consumers in ms, the retry
-- consumer, the partition to begin after, the burst in ms, the three fields of the throttle.
-- Returns ms until it is worth asking again (-1: not known); partition, id, attempt, fields of each; 1 if throttled.
-- A paused or limited group gets its new entries here too, by the algorithm of `broker/receiving/throttle.py`.
local group, me, left, waiting = ARGV[1], ARGV[2], tonumber(ARGV[3]), ARGV[5]
local time = redis.call('TIME')
local now = time[1] * 1000 + math.floor(time[2] / 1000)
local found, soonest, groups = {}, -1, KEYS[#KEYS]
local paused, rate, last = unpack(redis.call('HMGET', groups, ARGV[8], ARGV[9], ARGV[10]))
if paused then return {-1, found, 1} end
local interval, turn = rate and 1000 / rate, nil
if interval then
  last = tonumber(last) or -interval
  if last > now + 1 then -- the clock was set back
    last = now
    redis.call('HSET', groups, ARGV[10], string.format('%.3f', last))
  end
  turn = last + interval
  if now < turn then return {math.ceil(turn - now), found, 1} end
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
  if left > 0 then
    for _, id in ipairs(redis.call('ZRANGE', retry, '-inf', now, 'BYSCORE', 'LIMIT', 0, left)) do
      redis.call('ZREM', retry, id)
      take(at, id, 0)
    end
  end
  for _, found_consumer in ipairs(redis.call('XINFO', 'CONSUMERS', stream, group)) do
    local name, pending, idle = found_consumer[2], found_consumer[4], found_consumer[6]
    if name ~= waiting and pending > 0 and left > 0 then
      local lease = string.match(name, '^oms%-(%d+)%-') or ARGV[4]
      for _, row in ipairs(redis.call('XPENDING', stream, group, 'IDLE', lease, '-', '+', left, name)) do
        take(at, row[1], lease)
      end
    elseif name ~= me and pending == 0 and idle > 60000 then
      redis.call('XGROUP', 'DELCONSUMER', stream, group, name)
    end
  end
  local first = redis.call('ZRANGE', retry, 0, 0, 'WITHSCORES')[2]
  if first and (soonest < 0 or first - now < soonest) then soonest = math.max(first - now, 0) end
end
if not interval then return {soonest, found, 0} end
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
return {soonest, found, 1}
"""

TRANSFER = """
-- Transfer pending entries to another consumer. KEYS: stream, retry set.
-- ARGV: group, new owner, ms until the next attempt (-1: it does not wait), 1 to not count the attempt; then
-- owner and id of each. Entries with another owner are skipped. Returns the number transferred.
local time = redis.call('TIME')
local now = time[1] * 1000 + math.floor(time[2] / 1000)
local moved = 0
for at = 5, #ARGV, 2 do
  local id = ARGV[at + 1]
  local row = redis.call('XPENDING', KEYS[1], ARGV[1], id, id, 1, ARGV[at])[1]
  if row then
    redis.call('XCLAIM', KEYS[1], ARGV[1], ARGV[2], 0, id, 'RETRYCOUNT', math.max(row[4] - ARGV[4], 0), 'JUSTID')
    if ARGV[3] ~= '-1' then redis.call('ZADD', KEYS[2], now + ARGV[3], id) end
    moved = moved + 1
  end
end
return moved
"""

RECOVER = """
-- Find entries delivered to a consumer but lost with its connection. KEYS: stream. ARGV: group, consumer, then the
-- ids it knows of. Returns id, attempt, fields of each.
local known, found = {}, {}
for at = 3, #ARGV do known[ARGV[at]] = true end
local from = '-'
while true do
  local rows = redis.call('XPENDING', KEYS[1], ARGV[1], from, '+', 500, ARGV[2])
  for _, row in ipairs(rows) do
    if not known[row[1]] then
      local entry = redis.call('XCLAIM', KEYS[1], ARGV[1], ARGV[2], 0, row[1], 'RETRYCOUNT', row[4])[1]
      if entry then found[#found + 1] = {row[1], row[4], entry[2]} end
    end
    from = '(' .. row[1]
  end
  if #rows < 500 then return found end
end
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
-- Seek a group to just after an entry; its leases end. KEYS: stream, retry set. ARGV: group, id.
while true do
  local rows = redis.call('XPENDING', KEYS[1], ARGV[1], '-', '+', 1000)
  for _, row in ipairs(rows) do redis.call('XACK', KEYS[1], ARGV[1], row[1]) end
  if #rows < 1000 then break end
end
redis.call('DEL', KEYS[2])
return redis.call('XGROUP', 'SETID', KEYS[1], ARGV[1], ARGV[2])
"""

CREATE = """
-- Create a queue. KEYS: registry, settings, namespaces, then its streams. ARGV: queue, namespace, partitions, settings.
if ARGV[2] ~= 'default' and redis.call('SISMEMBER', KEYS[3], ARGV[2]) == 0 then
  return redis.error_reply('OMSNAMESPACE ' .. ARGV[2])
end
for at = 4, #KEYS do
  if redis.call('EXISTS', KEYS[at]) == 1 then return redis.error_reply('OMSTHERE ' .. KEYS[at]) end
end
if redis.call('HSETNX', KEYS[1], ARGV[1], ARGV[3]) == 0 then return redis.error_reply('OMSTHERE ' .. ARGV[1]) end
redis.call('HSET', KEYS[2], ARGV[1], ARGV[4])
return 1
"""

DELETE = """
-- Delete a queue with all that belongs to it. KEYS: registry, settings, groups, then its streams. ARGV: queue, first
-- characters of the names of retry sets.
for at = 4, #KEYS do
  if redis.call('EXISTS', KEYS[at]) == 1 then
    for _, group in ipairs(redis.call('XINFO', 'GROUPS', KEYS[at])) do
      redis.call('DEL', ARGV[2] .. KEYS[at] .. '/' .. group[2])
    end
  end
  redis.call('DEL', KEYS[at])
end
redis.call('HDEL', KEYS[2], ARGV[1])
redis.call('DEL', KEYS[3])
return redis.call('HDEL', KEYS[1], ARGV[1])
"""

JOIN = """
-- Create a group where it is missing. KEYS: groups of the queue, registry, then its streams. ARGV: group, settings,
-- 1 to replace them, queue, partitions, consumer, then per stream where a new group begins. Returns the effective
-- settings.
local known = redis.call('HGET', KEYS[2], ARGV[4])
if not known and ARGV[5] == '1' and redis.call('EXISTS', KEYS[3]) == 1 then known = '1' end
if known ~= ARGV[5] then return redis.error_reply(known and 'OMSCHANGED' or 'OMSGONE') end
for at = 3, #KEYS do
  local there = false
  if redis.call('EXISTS', KEYS[at]) == 1 then
    for _, group in ipairs(redis.call('XINFO', 'GROUPS', KEYS[at])) do there = there or group[2] == ARGV[1] end
  end
  if not there then redis.call('XGROUP', 'CREATE', KEYS[at], ARGV[1], ARGV[at + 4], 'MKSTREAM') end
  redis.call('XGROUP', 'CREATECONSUMER', KEYS[at], ARGV[1], ARGV[6])
end
if ARGV[3] == '1' then
  redis.call('HSET', KEYS[1], ARGV[1], ARGV[2])
else
  redis.call('HSETNX', KEYS[1], ARGV[1], ARGV[2])
end
return redis.call('HGET', KEYS[1], ARGV[1])
"""
