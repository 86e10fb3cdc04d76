-- Stores the messages of jobs, and gives them their rows.
--
-- A delayed message waits outside the stream, where no consumer can get it early and it holds up no trimming.

local DEFAULT_PRIORITY = 5
local MAX_PRIORITY = 10
local JOIN = 'oms.join'
local WITHDRAWN_FOR = 'job.withdrawn-for' -- the group that drops a delayed message, which only other groups still need

local Message = {}

-- Returns the id that `drivers/mapping.py` gives to an entry without one.
local function derived_id(queue, partition, id, born)
  local ms, sequence = split_id(id)
  local offset = ms % 2 ^ 20 * 2 ^ 20 + sequence
  return string.format('%012x%010x%010x', born, queue.checksums[partition], offset)
end

-- Reads an entry's fields. The result has a `job_id` if the message is a job of the queue's owner.
function Message.read(queue, flat, partition, id)
  local fields = to_map(flat)
  local message_id, born = string.match(fields.oms or '', '^(%S+) (%d+) ')
  born = to_count(born or fields['oms-bornTimestamp']) or (id and to_count((split_id(id)))) or now

  local priority = to_count(fields['oms-priority'])
  local delay = to_count(fields['oms-delayTime'])
  local message = {
    fields = fields,
    task = fields['task.name'],
    key = fields['task.key'],
    born = born,
    due = delay and delay > 0 and born + delay or nil,
    priority = priority and priority >= 1 and priority <= MAX_PRIORITY and priority or DEFAULT_PRIORITY,
    redrives = (to_count(fields['dead-letter.redrives']) or 0) + (to_count(fields['task.requeues']) or 0),
  }

  message.is_withdrawn = fields[WITHDRAWN_FOR] ~= nil and fields[WITHDRAWN_FOR] == queue.state.owner
  if message.is_withdrawn then return message end

  local only_for = fields['dead-letter.redriven-to'] == queue.name and fields['dead-letter.redriven-for']
  local is_for_another = only_for and only_for ~= (queue.state.owner or only_for)
  if not message.task or message.task == JOIN or is_for_another then return message end

  local chosen_id = fields['task.id'] ~= '' and fields['task.id']
  message.job_id = chosen_id or message_id or fields['oms-messageId']
  if not message.job_id and partition then message.job_id = derived_id(queue, partition, id, born) end
  return message
end

function Message.is_early(message)
  return message.due ~= nil and message.due > now
end

-- Returns the time at which a job's ttl passes, or nil. See `has_expired` in `tasks/worker/policy.py`.
function Message.deadline(job, message)
  local fields = message.fields
  local body = job.row.has_newest_call and Job.call(job) or fields.body or ''
  if not string.find(body, '"ttl"', 1, true) or fields['dead-letter.redrives'] then return nil end

  return deadline_of(to_object(body), message.born + (to_time(fields['oms-delayTime']) or 0))
end

-- Loads the job of a stored call, and lets it wait unless its row is ahead of that call. Returns it unsaved.
function Message.job(queue, message, at)
  local job = Job.load(queue, message.job_id)
  local is_new = not job.row or job.row.state == 'unknown'
  local row = is_new and Job.create(queue, job, at) or job.row

  local waits_anew = is_new or row.held == 'step' or row.state == 'failed' or row.redrives < message.redrives
  if not waits_anew or row.state == 'done' then return job end

  if row.is_cancelling then Job.set_cancelled(row, at) end
  if row.state ~= 'cancelled' then row.state, row.since = 'waiting', at end

  local was_noted_with_its_delay = row.held == 'step' and row.due
  if not was_noted_with_its_delay then row.due = message.due end
  local has_got_its_turn = row.held == 'step' and row.state ~= 'cancelled' and not was_noted_with_its_delay
  if is_new or has_got_its_turn then row.enqueued = message.born end

  row.task, row.redrives, row.attempt = message.task, message.redrives, 0
  row.started, row.error, row.letter = nil, nil, nil
  row.delay, row.is_hastened = nil, nil
  Record.set_value(job)
  if not is_new then Job.keep_call(job, message) end
  return job
end

local function is_current(row, message)
  return row.state ~= 'done' and row.redrives == message.redrives
end

-- Keeps a copy of a join in the row of its group if the members have all ended, since trimming would leave no trace.
-- Only two joins can end a group: the first from then on, and the newest, which follows a repair.
local function remember_join(queue, message, stream, id)
  local notes = to_object(message.fields.body).notes
  local group_id = type(notes) == 'table' and type(notes[1]) == 'string' and string.match(notes[1], '^group:(.*)/')
  if not group_id then return end

  local members, ended = unpack(call('HMGET', Queue.item_key(queue, 'group', group_id), 'members', 'ended'))
  local job = members and ended == members and Job.load(queue, group_id)
  if not job or not job.row or job.row.state ~= 'waiting' then return end

  local joins = job.row.joins or {}
  if joins[1] and joins[1].entry == id then return end

  joins[math.min(#joins + 1, 2)] = {stream = stream, entry = id, fields = message.fields}
  job.row.joins = joins
  Job.save(queue, job)
end

-- Takes note of an entry of the queue's own stream.
function Message.index(queue, message, stream, id, at)
  local may_overtake = message.priority ~= DEFAULT_PRIORITY or Queue.is_limited(queue, message.task)
  if may_overtake or message.is_withdrawn then Queue.sort_until(queue, stream, id) end
  if message.task == JOIN then remember_join(queue, message, stream, id) end
  if not message.job_id then return end

  local job = Message.job(queue, message, at)
  if not is_current(job.row, message) then return end

  Job.place(job.row, stream, id)
  Job.set_deadline(queue, job, Message.deadline(job, message))
  job.row.earlier_attempts = message.attempts or job.row.earlier_attempts
  Job.save(queue, job)
end

-- Takes note of an entry in a side queue of the emulation, from where a worker will move it.
function Message.index_aside(queue, message, feed, id, at)
  if not message.job_id then return end

  local known = Job.load(queue, message.job_id).row
  local was_moved = known and known.redrives >= message.redrives and known.held ~= 'step' and not known.reader
  if was_moved then return end

  local job = Message.job(queue, message, at)
  if not is_current(job.row, message) then return end

  if queue.is_spread then Job.place(job.row, nil, nil, 'aside') else Job.place(job.row, feed.stream, id) end
  job.row.reader = feed.group
  Job.keep_call(job, message)
  Job.save(queue, job)
end

local function max_length(queue)
  if not queue.options then
    local text = call('HGET', queue.config, queue.name .. '/options')
    queue.options = text and text ~= '' and cjson.decode(text) or {}
  end
  return queue.options.maxlen
end

local function add_entry(queue, flat, partition)
  local stream = queue.streams[partition % #queue.streams + 1]
  local id = call('XADD', stream, '*', unpack(flat))
  if max_length(queue) then call('XTRIM', stream, 'MAXLEN', max_length(queue)) end
  return stream, id
end

local function append(queue, message, flat, partition)
  local stream, id = add_entry(queue, flat, partition)
  if queue.has_caught_up then Queue.set_cursor(queue, stream, id) end
  Message.index(queue, message, stream, id, now)
end

-- Appends the joins of a group again that retention or a seek has taken. The group would otherwise never end.
function Job.send_dropped_joins(queue, job)
  for _, join in ipairs(job.row.joins) do
    local is_gone = not Stream.unsettled(join.stream, queue.state.group, join.entry)
    if is_gone and reason_for_loss(queue, join.stream, join.entry) then
      local flat = {}
      for name, value in pairs(join.fields) do
        flat[#flat + 1] = name
        flat[#flat + 1] = value
      end

      join.stream, join.entry = add_entry(queue, flat, 0)
      Job.save(queue, job)
    end
  end
end

local function hold(queue, message, flat, partition)
  Queue.set(queue, 'delays', (queue.state.delays or 0) + 1)
  local number = string.format('%012x', queue.state.delays)
  call('HSET', Queue.key(queue, 'delayed'), number, cmsgpack.pack(partition, flat))
  call('ZADD', Queue.key(queue, 'timers'), message.due, number)

  if message.due < (queue.state.next_due or math.huge) then
    Queue.set(queue, 'next_due', message.due)
    queue.wakes_workers = true
  end
  if not message.job_id then return end

  local job = Message.job(queue, message, now)
  if not is_current(job.row, message) then return end

  Job.place(job.row, nil, nil, 'delay')
  Job.set_deadline(queue, job, Message.deadline(job, message))
  job.row.timer, job.row.earlier_attempts = number, message.attempts
  Job.keep_call(job, message)
  Job.save(queue, job)
end

function Message.store(queue, write, flat)
  if write.is_large and not write.delay_ms then -- Its row is left to `Feed.catch_up`, which works in steps.
    queue.has_caught_up = false
    return add_entry(queue, flat, write.partition or 0)
  end

  local message = Message.read(queue, flat)
  message.due = write.due_ms or (write.delay_ms and now + write.delay_ms)
  message.attempts = write.attempts

  local store = Message.is_early(message) and hold or append
  store(queue, message, flat, write.partition or 0)
end

-- Returns the fields and the partition of a job's delayed message, or nil. A row of 0.5.0 does not know its timer.
function Message.delayed(queue, row)
  local packed = row.held == 'delay' and row.timer and call('HGET', Queue.key(queue, 'delayed'), row.timer)
  if not packed then return nil end

  local partition, flat = cmsgpack.unpack(packed)
  return flat, partition
end

function Message.drop_delayed(queue, number)
  call('HDEL', Queue.key(queue, 'delayed'), number)
  call('ZREM', Queue.key(queue, 'timers'), number)
end

-- Appends a delayed message to its stream.
function Message.release(queue, number)
  local partition, flat = cmsgpack.unpack(call('HGET', Queue.key(queue, 'delayed'), number))
  Message.drop_delayed(queue, number)

  local message = Message.read(queue, flat)
  for at = 1, Message.is_early(message) and #flat or 0, 2 do -- It is run now, or the sender's clock was ahead of ours.
    if flat[at] == 'oms-delayTime' then flat[at + 1] = '0' end
  end
  append(queue, message, flat, partition)
end

-- Appends the delayed messages whose time has come.
function Message.release_due(queue)
  if now < (queue.state.next_due or math.huge) then return end

  local timers = Queue.key(queue, 'timers')
  for _, number in ipairs(call('ZRANGE', timers, '-inf', now, 'BYSCORE', 'LIMIT', 0, STEP)) do
    Message.release(queue, number)
  end
  Queue.set(queue, 'next_due', tonumber(call('ZRANGE', timers, 0, 0, 'WITHSCORES')[2]))
end
