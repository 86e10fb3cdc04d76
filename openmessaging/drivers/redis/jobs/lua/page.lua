-- Returns the descriptions, short values and short calls of up to `limit` jobs, the newest first, by merging indexes.

local function may_match(index)
  if index.state == 'unknown' or (request.task and request.task ~= index.task) then return false end
  if not request.state or request.state == index.state then return true end
  return index.state == 'running' and (request.state == 'retrying' or request.state == 'cancelled')
end

local function advance(index, below)
  index.head = call('ZRANGE', index.key, below, '[' .. Index.floor(index.lasts), 'BYLEX', 'REV', 'LIMIT', 0, 1)[1]
end

-- Compares bytes, as a sorted set does. Lua's own operator follows the server's locale.
local function is_greater(member, other)
  for at = 1, #member do
    local byte, other_byte = string.byte(member, at), string.byte(other, at) or -1
    if byte ~= other_byte then return byte > other_byte end
  end
  return false
end

local function newest_of(indexes)
  local newest
  for _, index in ipairs(indexes) do
    if index.head and (not newest or is_greater(index.head, newest.head)) then newest = index end
  end
  return newest
end

local function short_value(job)
  local is_short = job.row.encoding and call('HSTRLEN', job.key, 'value') <= request.value_bytes
  return is_short and call('HGET', job.key, 'value') or ''
end

local function short_call(job)
  if call('HSTRLEN', job.key, 'call') > request.call_bytes then return '' end

  local body = Job.call(job) or ''
  return #body <= request.call_bytes and body or ''
end

return run(function(queue)
  if not Feed.catch_up(queue, {}) or not Index.prune(queue) then return AGAIN end

  local indexes = {}
  for _, index in ipairs(Index.all(queue)) do
    if may_match(index) then
      indexes[#indexes + 1] = index
      advance(index, request.before and '(' .. Index.member(unpack(request.before)) or '+')
    end
  end

  local jobs, removed = {}, 0
  while #jobs < request.limit and removed < STEP do
    local index = newest_of(indexes)
    if not index then break end

    local job = Index.find(queue, index, index.head)
    if not job then
      removed = removed + 1
    elseif not request.state or request.state == Job.state(job.row) then
      jobs[#jobs + 1] = {Job.describe(job), short_value(job), short_call(job)}
    end
    advance(index, '(' .. index.head)
  end
  return removed > 0 and AGAIN or jobs -- A removed row may now be in another index.
end)
