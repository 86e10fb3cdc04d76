-- Returns for how many ms a claim of the `group` could have had a job, or 0. It changes nothing.

local LOOK_AHEAD = 32

local since = now

local function ready_at(time)
  since = math.min(since, tonumber(time) or since)
end

local function first_score(key)
  return call('ZRANGE', key, 0, 0, 'WITHSCORES')[2]
end

local function look_at_unread(queue, stream, number)
  local delivered = Stream.delivered(stream, request.group) or '0-0'
  for _, entry in ipairs(call('XRANGE', stream, '(' .. delivered, '+', 'COUNT', LOOK_AHEAD)) do
    local message = Message.read(queue, entry[2], number, entry[1])
    if not message.is_withdrawn then ready_at(math.max(split_id(entry[1]), message.due or 0)) end
  end
end

-- Returns the id of a consumer's first entry, and the time at which the consumer got it.
local function first_held(stream, consumer)
  local pending = call('XPENDING', stream, request.group, '-', '+', 1, consumer)[1]
  return pending[1], now - pending[3]
end

local function look_at_pending(partition)
  local stream = partition.stream
  if partition.has_retries then ready_at(first_score(Stream.retry_set(stream, request.group))) end

  for name in pairs(partition.ready) do
    local id, listed = first_held(stream, name)
    ready_at(string.find(name, 'new$') and split_id(id) or listed)
  end

  -- The job of a worker that has gone silent is due when its lease ends.
  for holder in pairs(partition.holders) do
    local length = tonumber(string.match(holder, '^oms%-(%d+)%-'))
    local _, renewed = first_held(stream, holder)
    if length then ready_at(renewed + length) end
  end
end

local function look_at_lanes(queue)
  ready_at(Lane.next_opening(queue) or nil)

  for priority in pairs(queue.state.rounds or {}) do
    for _, lane in ipairs(call('ZRANGE', Queue.item_key(queue, 'round', priority), 0, LOOK_AHEAD - 1)) do
      local waiting = first_waiting(queue, lane, priority)
      if waiting then ready_at((split_id(waiting.id))) end
    end
  end
end

return run(function(queue)
  local group = request.group
  local paused, rate, last = unpack(call('HMGET', queue.groups, group .. '/paused', group .. '/rate', group .. '/turn'))
  if paused then return 0 end

  for number, stream in ipairs(queue.streams) do
    look_at_unread(queue, stream, number)

    local partition = Ready.survey(stream, number)
    if partition then look_at_pending(partition) end
  end

  ready_at(first_score(Queue.key(queue, 'timers')))
  if queue.state.group == group then look_at_lanes(queue) end

  -- Under a rate limit, no job was ready before the group's turn.
  local turn = rate and last and last + 1000 / rate or 0
  return math.max(math.floor(now - math.max(since, turn)), 0)
end)
