-- Decides which entries a claim gets.
--
-- A group reads a stream in order. To let an entry overtake others, it reads on to that entry, and gives each to a
-- *lane*: a consumer that stands for a priority and for being `new` or a `retry`. A lane's name says that its lease is
-- 0 ms, so consumers that know nothing of lanes take from them too. Without priorities and retries, all lanes are empty.

local RELEASED = 11 -- the priority of jobs that were given back
local MAX_PASSES = 20 -- how many jobs may overtake a priority before it gets a turn

local Lane = {}

function Lane.name(priority, kind)
  return 'oms-0-lane-' .. priority .. '-' .. kind
end

-- Returns a partition with the sizes of its `lanes` and its other `holders`, or nil if the group is missing.
function Lane.survey(stream, number)
  local summary = redis.pcall('XPENDING', stream, request.group)
  if summary.err then return nil end

  local partition = {stream = stream, number = number, lanes = {}, holders = {}, has_unread = true}
  for _, consumer in ipairs(summary[4] or {}) do
    local name = consumer[1]
    if name == WAITING then
      partition.has_retries = true
    elseif string.find(name, '^oms%-0%-lane%-') then
      partition.lanes[name] = tonumber(consumer[2])
    elseif name ~= MOVING then
      partition.holders[name] = tonumber(consumer[2])
    end
  end
  return partition
end

function Lane.add(partition, id, priority, kind, deliveries)
  local name = Lane.name(priority, kind)
  if Stream.hand_over(partition.stream, request.group, id, name, deliveries) then
    partition.lanes[name] = (partition.lanes[name] or 0) + 1
  end
end

function Lane.add_retry(queue, partition, id, deliveries)
  local message = Message.read(queue, Stream.fields(partition.stream, id) or {})
  Lane.add(partition, id, message.priority, 'retry', deliveries)
end

-- Moves due retries into their lanes, and notes when the next one is due.
function Lane.add_due_retries(queue, partition)
  if not partition.has_retries then return end

  local retries = Stream.retry_set(partition.stream, request.group)
  for _, id in ipairs(call('ZRANGE', retries, '-inf', now, 'BYSCORE', 'LIMIT', 0, STEP)) do
    call('ZREM', retries, id)
    local holder, deliveries = Stream.holder(partition.stream, request.group, id)
    if holder == WAITING then Lane.add_retry(queue, partition, id, deliveries) end
  end
  partition.next_retry = tonumber(call('ZRANGE', retries, 0, 0, 'WITHSCORES')[2])
end

-- Appends an entry that this worker now holds to `found`, unless a plain send has delayed it.
local function accept(queue, partition, entry, attempt, found)
  local id, flat = entry[1], entry[2]
  local message = Message.read(queue, flat, partition.number, id)
  if not Message.is_early(message) then
    found[#found + 1] = {partition = partition, id = id, flat = flat, message = message, attempt = attempt}
    return
  end

  Stream.hand_over(partition.stream, request.group, id, WAITING, 0)
  call('ZADD', Stream.retry_set(partition.stream, request.group), message.due, id)
  partition.next_retry = math.min(partition.next_retry or math.huge, message.due)
end

local function take_unread(queue, partition, count, found)
  local stream = partition.stream
  local read = call('XREADGROUP', 'GROUP', request.group, request.consumer, 'COUNT', count, 'STREAMS', stream, '>')
  local entries = read and read[1][2] or {}

  partition.has_unread = #entries == count
  for _, entry in ipairs(entries) do accept(queue, partition, entry, 1, found) end
end

-- Reads a step towards the newest entry that has a priority. Returns whether it was reached.
function Lane.sort(queue, partition)
  local marker = 'sort-until:' .. partition.stream
  local goal = queue.state[marker]
  if not goal then return true end

  local found = {}
  take_unread(queue, partition, STEP, found)
  for _, each in ipairs(found) do Lane.add(partition, each.id, each.message.priority, 'new', 0) end

  if partition.has_unread and is_before(Stream.delivered(partition.stream, request.group), goal) then return false end
  Queue.set(queue, marker, nil)
  return true
end

-- Takes one entry of a priority and a kind. Returns false if no partition has any.
local function take_one(queue, partitions, priority, kind, found)
  local name = Lane.name(priority, kind)
  for _, partition in ipairs(partitions) do
    local size = partition.lanes[name]
    if size then
      partition.lanes[name] = size > 1 and size - 1 or nil
      local pending = call('XPENDING', partition.stream, request.group, '-', '+', 1, name)[1]
      local entry = call('XCLAIM', partition.stream, request.group, request.consumer, 0, pending[1])[1]
      if entry then accept(queue, partition, entry, pending[4] + 1, found) end
      return true
    end

    if partition.has_unread and priority == DEFAULT_PRIORITY and kind == 'new' then
      take_unread(queue, partition, 1, found)
      if partition.has_unread then return true end
    end
  end
  return false
end

-- Returns the set of the priorities that may have entries.
function Lane.priorities(partitions)
  local priorities = {}
  for _, partition in ipairs(partitions) do
    if partition.has_unread then priorities[DEFAULT_PRIORITY] = true end
    for name in pairs(partition.lanes) do priorities[tonumber(string.match(name, 'lane%-(%d+)'))] = true end
  end
  return priorities
end

-- Returns the highest priority, unless another has been passed over too often.
local function choose_priority(queue, priorities)
  local passes = queue.state.passes or {}
  local chosen, most = nil, 0
  for priority = RELEASED, 1, -1 do
    local urgency = math.max(passes[priority] or 0, MAX_PASSES - 1)
    if priorities[priority] and urgency > most then chosen, most = priority, urgency end
  end

  local counted = {}
  for priority in pairs(priorities) do
    if priority ~= chosen then counted[priority] = (passes[priority] or 0) + 1 end
  end
  Queue.set(queue, 'passes', counted)
  return chosen
end

local function take_in_turns(queue, partitions, limit, found)
  for _ = 1, limit + STEP do
    local priority = #found < limit and choose_priority(queue, Lane.priorities(partitions))
    if not priority then return end

    local turn = 'retried:' .. priority
    for _, kind in ipairs(queue.state[turn] and {'new', 'retry'} or {'retry', 'new'}) do
      if take_one(queue, partitions, priority, kind, found) then
        Queue.set(queue, turn, kind == 'retry' or nil)
        break
      end
    end
  end
end

-- Leases up to `limit` entries to the worker, and returns them.
function Lane.take(queue, partitions, limit)
  local found = {}
  for _, partition in ipairs(partitions) do
    if next(partition.lanes) then
      take_in_turns(queue, partitions, limit, found)
      return found
    end
  end

  for _, partition in ipairs(partitions) do
    if #found < limit then take_unread(queue, partition, limit - #found, found) end
  end
  return found
end
