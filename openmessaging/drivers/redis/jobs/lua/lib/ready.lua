-- Reads due entries ahead, so that one can overtake another.
--
-- A group reads a stream in order. To reach an entry with a priority or a limit, it reads on to that entry, and gives
-- each to its lane or to a *ready list*: a consumer that stands for a priority and for being `new` or a `retry`.
-- Without priorities, limits and retries, nothing is read ahead.

local Ready = {}

-- Returns a partition with the sizes of its `ready` lists and its other `holders`, or nil if the group is missing.
function Ready.survey(stream, number)
  local summary = redis.pcall('XPENDING', stream, request.group)
  if summary.err then return nil end

  local partition = {stream = stream, number = number, ready = {}, holders = {}, has_unread = true}
  for _, consumer in ipairs(summary[4] or {}) do
    local name = consumer[1]
    if name == WAITING then
      partition.has_retries = true
    elseif priority_of_list(name) then
      partition.ready[name] = tonumber(consumer[2])
    elseif name ~= MOVING and name ~= IN_LANES then
      partition.holders[name] = tonumber(consumer[2])
    end
  end
  return partition
end

function Ready.message(queue, partition, id)
  return Message.read(queue, Stream.fields(partition.stream, id) or {}, partition.number, id)
end

-- Lets a pending entry wait in its lane, or in the ready list with this name if it has none.
function Ready.add(queue, partition, id, message, deliveries, name)
  local lane = Limit.lane_of(queue, message)
  if lane then
    Lane.add(queue, lane, message.priority, partition.number, id, deliveries)
  elseif Stream.hand_over(partition.stream, request.group, id, name, deliveries) then
    partition.ready[name] = (partition.ready[name] or 0) + 1
  end
end

function Ready.add_new(queue, partition, id, message)
  Ready.add(queue, partition, id, message, 0, ready_list(message.priority, 'new'))
end

function Ready.add_retry(queue, partition, id, deliveries)
  local message = Ready.message(queue, partition, id)
  Ready.add(queue, partition, id, message, deliveries, ready_list(message.priority, 'retry'))
end

-- Adds the retries that are due, and notes when the next one is.
function Ready.add_due_retries(queue, partition)
  if not partition.has_retries then return end

  local retries = Stream.retry_set(partition.stream, request.group)
  for _, id in ipairs(call('ZRANGE', retries, '-inf', now, 'BYSCORE', 'LIMIT', 0, STEP)) do
    call('ZREM', retries, id)
    local holder, deliveries = Stream.holder(partition.stream, request.group, id)
    if holder == WAITING then Ready.add_retry(queue, partition, id, deliveries) end
  end
  partition.next_retry = tonumber(call('ZRANGE', retries, 0, 0, 'WITHSCORES')[2])
end

local function is_hastened(queue, message)
  local row = message.job_id and Job.load(queue, message.job_id).row
  return row and row.is_hastened
end

-- Returns the message of a pending entry, or nil after dropping a withdrawn one or letting a delayed one wait.
function Ready.due_message(queue, partition, entry)
  local id = entry[1]
  local message = Message.read(queue, entry[2], partition.number, id)
  if message.is_withdrawn then
    call('XACK', partition.stream, request.group, id)
    return nil
  end
  if not Message.is_early(message) or is_hastened(queue, message) then return message end

  Stream.hand_over(partition.stream, request.group, id, WAITING, 0)
  call('ZADD', Stream.retry_set(partition.stream, request.group), message.due, id)
  partition.next_retry = math.min(partition.next_retry or math.huge, message.due)
end

-- Gives the next unread entries to the worker, and returns them.
function Ready.read(partition, count)
  local stream = partition.stream
  local read = call('XREADGROUP', 'GROUP', request.group, request.consumer, 'COUNT', count, 'STREAMS', stream, '>')
  local entries = read and read[1][2] or {}

  partition.has_unread = #entries == count
  return entries
end

-- Reads a step towards the newest entry that has a priority or a limit. Returns whether it was reached.
function Ready.sort(queue, partition)
  local marker = 'sort-until:' .. partition.stream
  local goal = queue.state[marker]
  if not goal then return true end

  for _, entry in ipairs(Ready.read(partition, STEP)) do
    local message = Ready.due_message(queue, partition, entry)
    if message then Ready.add_new(queue, partition, entry[1], message) end
  end

  if partition.has_unread and is_before(Stream.delivered(partition.stream, request.group), goal) then return false end
  Queue.set(queue, marker, nil)
  return true
end

local function refile_entry(queue, partition, id, holder, deliveries)
  local message = Ready.message(queue, partition, id)
  local name = holder
  if holder == IN_LANES then name = ready_list(message.priority, deliveries > 0 and 'retry' or 'new') end

  Ready.add(queue, partition, id, message, deliveries, name)
end

-- Sorts a step of the entries that were read ahead before the lanes were forgotten.
--
-- Returns whether there was such a step, after which the partition's survey is out of date.
function Ready.refile(queue, partition)
  local marker = 'refile-after:' .. partition.stream
  local after = queue.state[marker]
  if not after then return false end

  local entries = call('XPENDING', partition.stream, request.group, '(' .. after, '+', STEP)
  for _, pending in ipairs(entries) do
    local id, holder, deliveries = pending[1], pending[2], pending[4]
    if holder == IN_LANES or priority_of_list(holder) then refile_entry(queue, partition, id, holder, deliveries) end
  end

  Queue.set(queue, marker, entries[STEP] and entries[STEP][1])
  return true
end
