-- Keeps the due jobs of each lane in order, and the open lanes in their rounds.
--
-- Such a job is a pending entry of the consumer IN_LANES, and a member of the sorted set `lanes`, which is ordered by
-- lane, priority and id. An open lane is in the `round` of each priority that it has jobs of, and one that lacks only
-- a start is in `lane-timers`. All of this is derived from the pending entries, and can be built again from them.

local Lane = {}

-- Puts its length before a number, so that numbers sort as texts.
local function sortable(digits)
  return string.char(64 + #digits) .. digits
end

local function member_prefix(lane, priority)
  return lane .. '\n' .. string.format('%x', priority)
end

local function member_of(lane, priority, partition_number, id)
  local ms, sequence = string.match(id, '(%d+)-(%d+)')
  return member_prefix(lane, priority) .. sortable(ms) .. sortable(sequence) .. ' ' .. partition_number
end

-- Returns the first job of a lane that has at least this priority, or nil.
local function first_waiting(queue, lane, least_priority)
  local from, to = '[' .. member_prefix(lane, least_priority), '(' .. member_prefix(lane, MAX_PRIORITY + 1)
  local member = call('ZRANGE', Queue.key(queue, 'lanes'), from, to, 'BYLEX', 'LIMIT', 0, 1)[1]
  if not member then return nil end

  local priority, ms, sequence, partition = string.match(member, '(%x)%u(%d+)%u(%d+) (%d+)$', #lane + 2)
  local id = ms .. '-' .. sequence
  return {member = member, lane = lane, priority = tonumber(priority, 16), id = id, partition = tonumber(partition)}
end

local function has_priority(queue, lane, priority)
  local first = first_waiting(queue, lane, priority)
  return first ~= nil and first.priority == priority
end

-- Puts a lane at the end of a round, unless it is in it. Returns whether it was added.
local function join_round(queue, lane, priority)
  local rounds = queue.state.rounds or {} -- the last position in each round that is not empty
  local position = (rounds[priority] or 0) + 1
  if call('ZADD', Queue.item_key(queue, 'round', priority), 'NX', position, lane) == 0 then return false end

  rounds[priority] = position
  Queue.set(queue, 'rounds', rounds)
  return true
end

local function leave_round(queue, lane, priority)
  local round = Queue.item_key(queue, 'round', priority)
  if call('ZREM', round, lane) == 0 or call('EXISTS', round) == 1 then return end

  local rounds = queue.state.rounds
  rounds[priority] = nil
  Queue.set(queue, 'rounds', next(rounds) and rounds)
end

-- Sets the time at which a lane opens, or removes it. Returns whether the earliest of those times is new.
local function set_timer(queue, lane, time)
  local timers = Queue.key(queue, 'lane-timers')
  if not time then
    call('ZREM', timers, lane)
    return false
  end

  return call('ZADD', timers, 'CH', time, lane) == 1 and call('ZRANGE', timers, 0, 0)[1] == lane
end

function Lane.running(queue, lane)
  return tonumber(call('HGET', Queue.key(queue, 'running'), lane)) or 0
end

-- Opens or closes a lane after a change. Returns whether idle workers have to learn of that.
function Lane.refresh(queue, lane)
  local waiting = first_waiting(queue, lane, 1)
  if not waiting then return false end

  local concurrency = Limit.of_lane(queue, lane).concurrency
  local has_place = not concurrency or Lane.running(queue, lane) < concurrency
  local opens_at = has_place and Starts.next_time(queue, lane)
  local is_open = has_place and not opens_at

  local is_news = set_timer(queue, lane, opens_at)
  while waiting do
    if not is_open then
      leave_round(queue, lane, waiting.priority)
    elseif join_round(queue, lane, waiting.priority) then
      is_news = true
    end
    waiting = first_waiting(queue, lane, waiting.priority + 1)
  end
  return is_news
end

-- Lets a pending entry wait in a lane. Returns false if it was deleted.
function Lane.add(queue, lane, priority, partition_number, id, deliveries)
  local stream = queue.streams[partition_number]
  if not Stream.hand_over(stream, queue.state.group, id, IN_LANES, deliveries) then return false end

  local is_first = not has_priority(queue, lane, priority)
  call('ZADD', Queue.key(queue, 'lanes'), 0, member_of(lane, priority, partition_number, id))

  if is_first then Lane.refresh(queue, lane) end
  return true
end

-- Takes an entry out of a lane, if it is there.
function Lane.remove(queue, lane, priority, partition_number, id)
  if call('ZREM', Queue.key(queue, 'lanes'), member_of(lane, priority, partition_number, id)) == 0 then return end

  if not has_priority(queue, lane, priority) then leave_round(queue, lane, priority) end
  if not first_waiting(queue, lane, 1) then set_timer(queue, lane, nil) end
end

-- Removes and returns the job whose turn it is in a round. Another client may have taken or trimmed its entry.
function Lane.pop(queue, priority)
  local lane = call('ZRANGE', Queue.item_key(queue, 'round', priority), 0, 0)[1]
  local waiting = first_waiting(queue, lane, priority)
  call('ZREM', Queue.key(queue, 'lanes'), waiting.member)
  return waiting
end

-- Follows `Lane.pop`. A lane whose job could not be leased keeps its turn.
function Lane.end_turn(queue, lane, priority, was_leased)
  if was_leased or not has_priority(queue, lane, priority) then leave_round(queue, lane, priority) end
  if was_leased then Lane.refresh(queue, lane) end
end

-- Opens the lanes that have a start again.
function Lane.open_due(queue)
  if not queue.state.limited then return end

  local timers = Queue.key(queue, 'lane-timers')
  for _, lane in ipairs(call('ZRANGE', timers, '-inf', now, 'BYSCORE', 'LIMIT', 0, STEP)) do
    call('ZREM', timers, lane)
    Lane.refresh(queue, lane)
  end
end

-- Returns the next time at which a lane has a start again, or nil.
function Lane.next_opening(queue)
  return queue.state.limited and tonumber(call('ZRANGE', Queue.key(queue, 'lane-timers'), 0, 0, 'WITHSCORES')[2])
end

-- Forgets all lanes. The next claims build them again, in steps: see `Ready.refile` and `Ready.sort`.
function Lane.forget_all(queue)
  unlink(Queue.key(queue, 'lanes'))
  unlink(Queue.key(queue, 'lane-timers'))
  for priority in pairs(queue.state.rounds or {}) do unlink(Queue.item_key(queue, 'round', priority)) end
  Queue.set(queue, 'rounds', nil)

  for _, stream in ipairs(queue.streams) do
    Queue.set(queue, 'refile-after:' .. stream, '0-0')
    if queue.state.limited then Queue.sort_until(queue, stream, queue.state.cursors[stream] or '0-0') end
    queue.wakes_workers = true
  end
end
