-- Stores `changes`, each as a whole and only if its conditions hold. See changes.py for their fields.
--
-- Returns a JSON array with a list for each change: its status, and for a conflict the job's id and state.
-- The key `ticket` has the number and the result of the client's last call, so that a repeated call changes nothing.

local TICKET_SECONDS = 600
local ONCE_SECONDS = 7 * 86400

-- ---- conditions

local token_of = remembered(function(consumer) return string.match(consumer, '%x+$') end)

local function holds_lease(queue, lease)
  local stream = queue.streams[lease.partition + 1]
  if not stream then return false end

  local holder, deliveries = Stream.holder(stream, lease.group, lease.entry)
  if lease.is_moving then return holder == MOVING end

  local is_ours = holder and token_of(holder) == token_of(lease.consumer)
  return is_ours and (deliveries == lease.attempt or deliveries == lease.attempt - 1)
end

local function id_conflict(change)
  for _, job_id in ipairs(change.ids or {}) do
    for _, number in ipairs(change.id_queues) do
      local row = Job.find(queues[number], job_id).row
      if row then return {'conflict', job_id, Job.state(row)} end

      local is_planned = call('EXISTS', Queue.item_key(queues[number], 'planned', job_id)) == 1
      if is_planned then return {'conflict', job_id, 'waiting'} end
    end
  end
end

local function letter_refusal(queue, failed)
  local row = Job.find(queue, failed.job_id).row
  if not row or row.state ~= 'failed' or row.letter ~= failed.letter then return {'missing'} end

  local is_here = row.letter and not queue.is_spread
  local holder = is_here and Stream.holder(Queue.feed(queue, 'letter').stream, REDRIVE, row.letter)
  if holder and holder ~= failed.stale_holder then return {'busy'} end
end

-- Gives the newest call to the job that holds the unique key, and returns the conflict with that job.
local function debounce(queue, change, holder)
  local job = Job.load(queue, holder)
  if not job.row then -- A debounced job is stored together with its lock, so this one is gone and would lose the call.
    Job.release_lock(queue, holder)
    return nil
  end

  local newest_call = ARGV[change.newest_call]
  job.row.has_newest_call = true
  job.row.due = to_time(to_object(newest_call).due_ms)
  Job.set_field(job, 'call', newest_call)
  Job.set_deadline(queue, job, deadline_of(to_object(newest_call), job.row.enqueued or now))
  Job.save(queue, job)
  return {'conflict', holder}
end

local function refusal_of(queue, change)
  local lease = change.lease
  if lease and lease.entry and not holds_lease(queue, lease) then return {'lost'} end
  if change.withdrawal then return Withdrawal.refusal(queue, change.withdrawal) end

  local refusal = change.failed and letter_refusal(queue, change.failed) or id_conflict(change)
  if refusal then return refusal end

  local holder = change.unique_key and Note.holder(queue, change.unique_key, now)
  if holder and change.newest_call then return debounce(queue, change, holder) end
  return holder and {'conflict', holder}
end

-- ---- writes

local function store_letter(write, flat)
  local feed = write.feed
  if call('EXISTS', feed.stream) == 0 and call('HSETNX', feed.registry, feed.queue, 1) == 1 then
    call('HSET', feed.config, feed.queue, write.settings)
    call('PERSIST', feed.config)
  end

  local id = Feed.append(feed, flat)
  local queue = queues[write.queue]
  if queue then Record.apply_letter(queue, Message.read(queue, flat), id, now) end
end

local function remove_entry(write)
  local feed = write.feed
  call('XACK', feed.stream, feed.group, write.entry)
  call('ZREM', Stream.retry_set(feed.stream, feed.group), write.entry)
  call('XDEL', feed.stream, write.entry)
end

local function store(write, flat)
  local queue = queues[write.queue]
  if write.kind == 'message' then
    Message.store(queue, write, flat)
  elseif write.kind == 'letter' then
    store_letter(write, flat)
  elseif write.kind == 'append' then
    Feed.append(write.feed, flat)
  elseif write.kind == 'remove' then
    remove_entry(write)
  else
    local rules = write.kind == 'note' and Note or Record
    rules.apply(queue, to_map(flat), now)
    if not write.is_copied then Feed.copy(queue, write.kind, flat) end
  end
end

-- A write stands for `count` entries, each with as many fields.
local function store_all(change)
  for _, write in ipairs(change.writes) do
    write.is_large = change.is_large

    local count = write.count or 1
    local size = (write.last - write.first + 1) / count
    for number = 0, count - 1 do
      local first = write.first + number * size
      store(write, {unpack(ARGV, first, first + size - 1)})
    end
  end
end

local function take_failed(queue, failed)
  local job = Job.load(queue, failed.job_id)
  if failed.forgets then
    Feed.copy_row(queue, job, {state = 'failed', lasts = 1e-9})
    return Job.delete(queue, job)
  end

  job.row.letter, job.row.held = nil, 'retry'
  Job.save(queue, job)
end

-- Stores the plan for writes that span slots, and keeps others away from its ids.
local function store_plan(queue, change)
  call('HSET', Queue.key(queue, 'plans'), change.plan_id, ARGV[change.plan])
  call('ZADD', Queue.key(queue, 'plan-times'), now, change.plan_id)
  queue.wakes_workers = queue.wakes_workers or not queue.state.has_plans
  Queue.set(queue, 'has_plans', true)

  for _, job_id in ipairs(change.ids or {}) do
    local key = Queue.item_key(queue, 'planned', job_id)
    call('HSET', key, 'plan', change.plan_id)
    expire(key, LOCK_MS)
  end
end

-- ---- leases

local function renew_row(queue, lease, has_record)
  local job = Job.load(queue, lease.job_id)
  local row = job.row
  if row and row.state == 'running' then
    row.leased_until = now + lease.length_ms
    Job.save(queue, job)

    if not has_record and Queue.is_shared(queue) then
      local report = {state = 'running', lasts = lease.length_ms / 1000, body = row.encoding}
      Feed.copy_row(queue, job, report, call('HGET', job.key, 'value'))
    end
  end
  return {Job.is_cancelled(row) and 'cancelled' or 'held'}
end

local function hand_over(queue, lease, consumer)
  return Stream.hand_over(queue.streams[lease.partition + 1], lease.group, lease.entry, consumer, lease.attempts)
end

local function redeliver(queue, lease)
  local number = lease.partition + 1
  local stream = queue.streams[number]
  queue.wakes_workers = true

  if lease.delay_ms > 0 then
    if not hand_over(queue, lease, WAITING) then return false end
    call('ZADD', Stream.retry_set(stream, lease.group), now + lease.delay_ms, lease.entry)
    return true
  end

  local message = queue.state.limited and Message.read(queue, Stream.fields(stream, lease.entry) or {})
  local lane = message and Limit.lane_of(queue, message)
  if lane then return Lane.add(queue, lane, message.priority, number, lease.entry, lease.attempts) end
  return hand_over(queue, lease, ready_list(RELEASED, 'retry'))
end

-- Gives a claim's turn back to the queue's rate, unless later turns are taken, whose jobs would start too closely.
local function return_turn(queue, lease)
  local field = lease.group .. '/turn'
  local rate, last = unpack(call('HMGET', queue.groups, lease.group .. '/rate', field))
  if not rate or not last or tonumber(last) > lease.returnable_until then return end

  call('HSET', queue.groups, field, string.format('%.3f', last - 1000 / rate))
  queue.wakes_workers = true
end

-- Returns false if the message was trimmed, so that it can be neither kept nor delivered again.
local function settle(queue, lease, is_planned)
  if lease.action == 'renew' and hand_over(queue, lease, lease.consumer) then return true end

  Place.free(queue, lease.partition + 1, lease.entry, lease.is_skipped)
  if lease.action == 'renew' then return false end
  if lease.is_skipped and lease.returnable_until and not lease.is_moving then return_turn(queue, lease) end
  if is_planned then return hand_over(queue, lease, MOVING) end -- The plan's last step settles it.
  if lease.action == 'redeliver' then return redeliver(queue, lease) end

  call('XACK', queue.streams[lease.partition + 1], lease.group, lease.entry)
  return true
end

-- ---- the call

local function apply(queue, change)
  if change.once then
    if call('HSETNX', change.once, 'done', 1) == 0 then return {'held'} end
    call('EXPIRE', change.once, ONCE_SECONDS)
  end

  local refusal = refusal_of(queue, change)
  if refusal then return refusal end

  local lease = change.lease
  if lease and lease.entry and not settle(queue, lease, change.plan) then return {'lost'} end

  if change.withdrawal then Withdrawal.apply(queue, change.withdrawal) end
  if change.failed then take_failed(queue, change.failed) end
  if change.plan then store_plan(queue, change) end
  store_all(change)
  if change.checkpoint then Record.set_checkpoint(queue, lease.job_id, ARGV[change.checkpoint]) end
  if lease and lease.action == 'renew' then return renew_row(queue, lease, #change.writes > 0) end
  return {'held'}
end

-- Redis does not undo a script that fails, so this raises for a key of another type before anything is written.
local function check_streams()
  for at = request.first_stream or 1, request.last_stream or 0 do call('XLEN', KEYS[at]) end
end

return run(function(home)
  local ticket = request.ticket
  local last = ticket and call('HMGET', ticket, 'number', 'answer')
  if last and last[1] and tonumber(last[1]) >= request.number then
    call('EXPIRE', ticket, TICKET_SECONDS) -- A write makes WAIT cover the first call too.
    return last[2]
  end

  check_streams()
  for _, queue in ipairs(queues) do
    local must_be_current = request.has_conditions or Queue.is_shared(queue)
    if must_be_current or request.has_messages then
      if not Feed.catch_up(queue) and must_be_current then return AGAIN end
    end
  end

  if request.has_withdrawals and not Withdrawal.prepare(home, request.changes) then return AGAIN end

  local answers = {}
  for at, change in ipairs(request.changes) do answers[at] = apply(home, change) end

  local answer = cjson.encode(answers)
  if ticket then
    call('HSET', ticket, 'number', request.number, 'answer', answer)
    call('EXPIRE', ticket, TICKET_SECONDS)
  end
  return answer
end)
