-- Leases up to `limit` jobs to a worker, and marks them as running.
--
-- Returns nil if the group is missing, and `undeclared` if the worker's limits are.
-- Otherwise: the jobs; the ms until there may be more (-1 if only a new entry or a signal can bring any); the ids after
-- which to wait for those; whether the group is paused; overdue plans; and under a rate, the latest turn after which
-- the turns of these jobs can still be given back.

local PLAN_MS = 5000 -- the time in which a client should have carried out its plan

-- Returns how many jobs a rate limit allows now, and the time of the first. See `broker/receiving/throttle.py`.
local function allowance(queue, interval, last)
  if last and last > now + 1 then -- The clock was set back.
    last = now
    call('HSET', queue.groups, request.group .. '/turn', now)
  end

  local turn = (last or -interval) + interval
  if now < turn then return 0, turn end

  if now - turn > request.burst_ms then turn = now - math.floor(request.burst_ms / interval) * interval end
  return math.floor((now - turn) / interval) + 1, turn
end

-- Begins the attempt of a leased entry. Returns whether its job is cancelled.
local function begin(queue, leased)
  local message, stream = leased.message, leased.partition.stream
  if not message.job_id then return false end

  local job = Message.job(queue, message, now)
  local row = job.row
  if row.state == 'done' then return false end

  if row.earlier_attempts then -- It has had them in a side queue.
    leased.attempt = leased.attempt + row.earlier_attempts
    row.earlier_attempts = nil
    Stream.hand_over(stream, request.group, leased.id, request.consumer, leased.attempt)
  end

  local body = message.fields.body or ''
  if not row.has_attempts then Job.keep_call(job, message) end
  Job.place(row, stream, leased.id)

  if row.is_cancelling then Job.set_cancelled(row, now) end
  local is_parked = (to_count(message.fields['task.requeues']) or 0) % 2 == 1
  if row.state ~= 'cancelled' and not is_parked then
    Record.open_attempt(job, message.redrives, leased.attempt, request.worker, now)
    row.leased_until = now + request.lease_ms
    Feed.copy_row(queue, job, {state = 'running', lasts = request.lease_ms / 1000, worker = request.worker}, body)
  end

  Job.save(queue, job)
  return row.state == 'cancelled'
end

-- Returns the plans that their clients have not finished in time, and when to look again.
local function overdue_plans(queue)
  if not queue.state.has_plans then return {} end

  local times = Queue.key(queue, 'plan-times')
  local plans = {}
  for at, id in ipairs(call('ZRANGE', times, '-inf', now - PLAN_MS, 'BYSCORE', 'LIMIT', 0, 10)) do
    call('ZADD', times, now, id)
    plans[at] = call('HGET', Queue.key(queue, 'plans'), id)
  end

  local oldest = call('ZRANGE', times, 0, 0, 'WITHSCORES')[2]
  if not oldest then Queue.set(queue, 'has_plans', nil) end
  return plans, oldest and oldest + PLAN_MS
end

local function cursors_of(queue, watches_entries)
  local signal = call('XREVRANGE', Queue.key(queue, 'wakeups'), '+', '-', 'COUNT', 1)[1]
  local cursors = {signal and signal[1] or '0-0'}
  for at, stream in ipairs(watches_entries and queue.streams or {}) do
    cursors[at + 1] = Stream.delivered(stream, request.group)
  end
  return cursors
end

-- Returns the partitions, each claim beginning with another, or nil if the group is missing.
local function survey(queue)
  local partitions = {}
  for at = 1, #queue.streams do
    local number = (request.turn + at) % #queue.streams + 1
    partitions[at] = Ready.survey(queue.streams[number], number)
    if not partitions[at] then return nil end
  end
  return partitions[1] and partitions
end

-- Returns how many jobs the worker may get. The outcomes that were to make room for them may not have arrived.
local function room_of(partitions)
  if not request.most_held then return request.limit end

  local _, in_grace = terms_of(request.consumer)
  local room = request.most_held
  for _, partition in ipairs(partitions) do
    room = room - (partition.holders[request.consumer] or 0) - (partition.holders[in_grace] or 0)
  end
  return math.max(math.min(room, request.limit), 0)
end

return run(function(queue)
  local group = request.group
  local partitions = survey(queue)
  if not partitions then return nil end
  if request.limits_epoch and request.limits_epoch ~= queue.state.limits_epoch then return 'undeclared' end

  if not Feed.catch_up(queue) then return AGAIN end
  for _, partition in ipairs(partitions) do
    if Ready.refile(queue, partition) then return AGAIN end
  end

  Place.reconcile(queue)
  for _, partition in ipairs(request.known and partitions or {}) do
    Lease.give_back_unknown(queue, partition, request.known)
  end

  local next_time = math.huge
  local function wake_at(time) next_time = math.min(next_time, time or math.huge) end

  Lane.open_due(queue)
  Message.release_due(queue)
  wake_at(queue.state.next_due)
  wake_at(Lease.expire(queue, partitions))
  for _, partition in ipairs(partitions) do
    Ready.add_due_retries(queue, partition)
    if not Ready.sort(queue, partition) then return AGAIN end
  end

  local paused, rate, last = unpack(call('HMGET', queue.groups, group .. '/paused', group .. '/rate', group .. '/turn'))
  local interval = rate and 1000 / rate
  local allowed, turn = request.limit, now
  if interval then allowed, turn = allowance(queue, interval, tonumber(last)) end

  local jobs = {}
  for at, leased in ipairs(paused and {} or Turn.take(queue, partitions, math.min(allowed, room_of(partitions)))) do
    local is_cancelled = begin(queue, leased)
    jobs[at] = {leased.partition.number - 1, leased.id, leased.attempt, is_cancelled and 1 or 0, leased.flat}
  end

  if #jobs > 0 then wake_at(Lease.begin(queue)) end
  local returnable_until = false
  if #jobs > 0 and interval then
    returnable_until = math.ceil(turn + request.burst_ms)
    call('HSET', queue.groups, group .. '/turn', string.format('%.3f', turn + (#jobs - 1) * interval))
    turn = turn + #jobs * interval
  end

  local may_have_more = next(Turn.priorities(queue, partitions)) ~= nil
  if may_have_more and not paused then wake_at(turn) end
  for _, partition in ipairs(partitions) do wake_at(partition.next_retry) end
  wake_at(Lane.next_opening(queue))

  local plans, next_plan = overdue_plans(queue)
  wake_at(next_plan)

  local wait = next_time == math.huge and -1 or math.max(math.ceil(next_time - now), 0)
  local cursors = wait == 0 and {} or cursors_of(queue, not (paused or may_have_more))
  return {jobs, wait, cursors, paused and 1 or 0, plans, returnable_until}
end)
