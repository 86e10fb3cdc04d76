-- Decides which entries a claim gets. Each `take_` function appends them to `found`.

local MAX_PASSES = 20 -- how many jobs may overtake a priority before it gets a turn

local Turn = {}

local function accept(queue, partition, entry, message, attempt, found)
  found[#found + 1] = {partition = partition, id = entry[1], flat = entry[2], message = message, attempt = attempt}
  Place.take(queue, partition.number, entry[1], message)
end

local function take_unread(queue, partition, count, found)
  for _, entry in ipairs(Ready.read(partition, count)) do
    local message = Ready.due_message(queue, partition, entry)
    if message and Limit.lane_of(queue, message) then -- It was not read ahead, because the group was moved back.
      Ready.add_new(queue, partition, entry[1], message)
    elseif message then
      accept(queue, partition, entry, message, 1, found)
    end
  end
end

-- Takes an entry that was read ahead. Returns false if it was deleted or is not due.
local function take_pending(queue, partition, id, deliveries, found)
  local entry = call('XCLAIM', partition.stream, request.group, request.consumer, 0, id)[1]
  local message = entry and Ready.due_message(queue, partition, entry)
  if not message then return false end

  accept(queue, partition, entry, message, deliveries + 1, found)
  return true
end

-- Takes one entry of a priority and a kind that is in no lane. Returns false if no partition has any.
local function take_of_kind(queue, partitions, priority, kind, found)
  local name = ready_list(priority, kind)
  for _, partition in ipairs(partitions) do
    local size = partition.ready[name]
    if size then
      partition.ready[name] = size > 1 and size - 1 or nil
      local pending = call('XPENDING', partition.stream, request.group, '-', '+', 1, name)[1]
      take_pending(queue, partition, pending[1], pending[4], found)
      return true
    end

    if partition.has_unread and priority == DEFAULT_PRIORITY and kind == 'new' then
      take_unread(queue, partition, 1, found)
      if partition.has_unread then return true end
    end
  end
  return false
end

-- Takes a retry or a new entry that is in no lane, by turns. Returns false if there is neither.
local function take_unlimited(queue, partitions, priority, found)
  local turn = 'retried:' .. priority
  for _, kind in ipairs(queue.state[turn] and {'new', 'retry'} or {'retry', 'new'}) do
    if take_of_kind(queue, partitions, priority, kind, found) then
      Queue.set(queue, turn, kind == 'retry' or nil)
      return true
    end
  end
  return false
end

local function partition_numbered(partitions, number)
  for _, partition in ipairs(partitions) do
    if partition.number == number then return partition end
  end
end

local function take_from_lane(queue, partitions, priority, found)
  local waiting = Lane.pop(queue, priority)
  local partition = partition_numbered(partitions, waiting.partition)

  local holder, deliveries
  if partition then holder, deliveries = Stream.holder(partition.stream, request.group, waiting.id) end

  local was_leased = holder == IN_LANES and take_pending(queue, partition, waiting.id, deliveries, found)
  Lane.end_turn(queue, waiting.lane, priority, was_leased)
end

-- Takes one entry of a priority. The entries that are in no lane get every other turn.
local function take_one(queue, partitions, priority, found)
  local turn = 'served-lane:' .. priority
  local has_open_lane = queue.state.rounds and queue.state.rounds[priority]
  local is_turn_of_lanes = has_open_lane and not queue.state[turn]

  if not is_turn_of_lanes and take_unlimited(queue, partitions, priority, found) then
    Queue.set(queue, turn, nil)
  elseif has_open_lane then
    take_from_lane(queue, partitions, priority, found)
    Queue.set(queue, turn, true)
  end
end

-- Returns the set of the priorities that may have entries to take.
function Turn.priorities(queue, partitions)
  local priorities = {}
  for priority in pairs(queue.state.rounds or {}) do priorities[priority] = true end

  for _, partition in ipairs(partitions) do
    if partition.has_unread then priorities[DEFAULT_PRIORITY] = true end
    for name in pairs(partition.ready) do priorities[priority_of_list(name)] = true end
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
    local priority = #found < limit and choose_priority(queue, Turn.priorities(queue, partitions))
    if not priority then return end

    take_one(queue, partitions, priority, found)
  end
end

local function has_choice(queue, partitions)
  for _, partition in ipairs(partitions) do
    if next(partition.ready) then return true end
  end
  return queue.state.rounds ~= nil
end

-- Leases up to `limit` entries to the worker, and returns them.
function Turn.take(queue, partitions, limit)
  local found = {}
  if has_choice(queue, partitions) then
    take_in_turns(queue, partitions, limit, found)
    return found
  end

  for _, partition in ipairs(partitions) do
    if #found < limit then take_unread(queue, partition, limit - #found, found) end
  end
  return found
end
