-- Applies notes: pending steps, unique locks, the entries of groups and the marks of workflows.
-- An empty body deletes a note.

local LOCK_MS = 10000 -- how long a lock holds without its job
local LASTING = 1e12 -- in place of a number of purges, the score of a key that outlasts them all
local OPEN_LISTS = {['open-jobs'] = true, ['doomed-jobs'] = true, ['open-groups'] = true}
local ENDED_LISTS = {['failed-jobs'] = true, ['cancelled-jobs'] = true}

local Note = {}

local function apply_pending(queue, job_id, fields, at)
  local job = Job.load(queue, job_id)
  local row = job.row

  if fields.body == '' then
    if not row or row.held ~= 'step' then return end

    -- An imported record of its end may follow. Otherwise the next lookup finds that it has no message.
    if ENDED[row.state] then Job.place(row) else Job.place(row, queue.native, '0-1') end
    return Job.save(queue, job)
  end

  local was_skipped = row and row.state == 'failed' and row.attempt == 0 and not row.letter
  if row and not was_skipped then return end

  row = Job.create(queue, job, at)
  row.task, row.held = fields['task.name'], 'step'
  row.enqueued = to_count(string.match(fields.oms or '', ' (%d+) ')) or at
  row.due = to_time(to_object(fields.body).due_ms)
  Job.set_field(job, 'call', fields.body)
  Job.save(queue, job)
end

-- The hash of locks maps a digest to `TIME ID`, and `@ID` back to the job's digests. A debounced job has two.
local function lock_of(queue, digest)
  local taken, job_id = string.match(call('HGET', Queue.key(queue, 'locks'), digest) or '', '^(%d+) (.*)')
  return job_id, tonumber(taken)
end

-- Returns the time at which the ttl of a decoded call passes, or nil. `due` counts if the call has no due time.
local function deadline_of(options, due)
  if type(options.ttl) ~= 'number' then return nil end

  local own_due = to_time(options.due_ms) or 0
  return (own_due > 0 and own_due or due) + options.ttl * 1000
end

local function first_start(job)
  if not job.row.has_attempts then return job.row.started end
  return cjson.decode(call('HGET', job.key, 'attempts'))[1].started_ms
end

-- Returns whether a job will not run because its ttl has passed. A running job is judged by the start of its attempt,
-- and any other job by the earliest time at which it can start. `taken` is when the job took its unique key.
--
-- Two kinds of job never count as too late. One that took its key after its first attempt was retried by hand, which
-- lifts the ttl. A debounced one gets a new due time from each enqueue.
local function is_too_late(job, taken, at)
  local body = Job.call(job) or ''
  local options = string.find(body, '"ttl"', 1, true) and to_object(body) or {}
  if type(options.ttl) ~= 'number' or type(options.burst) == 'table' then return false end
  if taken > (first_start(job) or taken) then return false end

  local row = job.row
  local start = at
  if Job.state(row) == 'running' then
    start = row.started or at
  elseif row.state == 'retrying' then
    start = math.max(at, row.since + (row.delay or 0))
  end

  return start >= deadline_of(options, row.due or row.enqueued or at)
end

-- Returns the id of the job that holds a unique key at a time, or nil.
function Note.holder(queue, digest, at)
  local job_id, taken = lock_of(queue, digest)
  if not job_id then return nil end

  local job = Job.find(queue, job_id)
  if job.row then
    local is_over = ENDED[job.row.state] or job.row.is_cancelling or is_too_late(job, taken, at)
    return not is_over and job_id or nil
  end

  local may_yet_come = at - taken <= LOCK_MS and lock_of(queue, digest) -- A lost message has released it.
  return may_yet_come and job_id or nil
end

local function apply_lock(queue, digest, job_id, body, at)
  local previous = lock_of(queue, digest)
  if body == '' then
    if previous == job_id then Job.release_lock(queue, job_id, digest) end
    return
  end

  if previous and previous ~= job_id then
    if Note.holder(queue, digest, at) then return end
    Job.release_lock(queue, previous, digest)
  end

  local locks = Queue.key(queue, 'locks')
  local digests = call('HGET', locks, '@' .. job_id) or ''
  if previous ~= job_id then digests = digests .. ' ' .. digest end
  call('HSET', locks, digest, at .. ' ' .. job_id, '@' .. job_id, digests)
end

-- A group is a hash. It has `body:NAME` and `order:NAME` for each entry, and `member:INDEX` with the name of that
-- member's first one. `latest` is the newest of those, so it completes the group once `ended` equals `members`.
local function add_group_entry(queue, key, name, body)
  if call('HSET', key, 'body:' .. name, body) == 0 then return end

  call('HSET', key, 'order:' .. name, call('HINCRBY', key, 'sequence', 1))
  if call('HINCRBY', key, 'entries', 1) == 1 then call('ZADD', Queue.key(queue, 'groups'), queue.state.purges, key) end

  local member = string.match(name, '^%d+')
  if name == 'plan' then
    call('HSET', key, 'members', to_count(to_object(body).members) or 0)
  elseif member and call('HSETNX', key, 'member:' .. member, name) == 1 then
    call('HINCRBY', key, 'ended', 1)
    call('HSET', key, 'latest', name)
  end
end

local function delete_group_entry(queue, key, name)
  if call('HDEL', key, 'body:' .. name, 'order:' .. name) == 0 then return end

  local member = 'member:' .. (string.match(name, '^%d+') or '')
  if call('HINCRBY', key, 'entries', -1) == 0 then
    call('DEL', key)
    call('ZREM', Queue.key(queue, 'groups'), key)
  elseif name == 'plan' then
    call('HDEL', key, 'members')
  elseif call('HGET', key, member) == name then
    call('HDEL', key, member)
    call('HINCRBY', key, 'ended', -1)
  end
end

-- Returns whether the key of a group or of marks is from before a purge, and only waits for sweep.lua.
function Note.was_purged(queue, key)
  local purges = tonumber(call('ZSCORE', Queue.key(queue, 'groups'), key))
  return purges ~= nil and purges < queue.state.purges
end

-- Returns whether the marks of a subject are about jobs that have ended. Workers delete them with their workflow.
local function outlasts_purges(subject)
  local list = string.match(subject, '[^.]*$')
  return not OPEN_LISTS[list] and list ~= 'repairs'
end

-- A group's entries and repair log outlast purges while a mark lists the group as failed.
local function protect_group(queue, subject, name, score)
  local group_id = string.find(subject, '%.failed%-groups$') and string.match(name, '^%d+%.(.*)')
  if not group_id then return end

  local entries, log = Queue.item_key(queue, 'group', group_id), Queue.item_key(queue, 'marks', group_id .. '.repairs')
  call('ZADD', Queue.key(queue, 'groups'), 'XX', score, entries, score, log)
end

-- The watches are sorted by age. So a hash counts those of each workflow, for a purge to look up.
local function count_watches(queue, name, change)
  local watches, workflow = Queue.key(queue, 'watches'), string.match(name, '^[^.]*')
  if call('HINCRBY', watches, workflow, change) <= 0 then call('HDEL', watches, workflow) end
end

-- The note of a purge tells how many jobs had failed or were cancelled then. So it is written before that changes.
local function note_purges_before_change(queue, subject)
  if queue.state.purges == 0 then return end

  local workflow, list = string.match(subject, '^([^.]*)%.(.*)')
  if ENDED_LISTS[list] then Note.note_purges(queue, workflow) end
end

local function list_key(queue, workflow, list)
  return Queue.item_key(queue, 'marks', workflow .. '.' .. list)
end

-- The marks of a subject are a sorted set. Their offsets are counted for the whole queue, so they never go back.
local function add_mark(queue, subject, name)
  local key = Queue.item_key(queue, 'marks', subject)
  if queue.last_marked ~= key then
    if Note.was_purged(queue, key) then Note.drop_purged(queue, key) end
    note_purges_before_change(queue, subject)

    call('ZADD', Queue.key(queue, 'groups'), 'NX', outlasts_purges(subject) and LASTING or queue.state.purges, key)
    queue.last_marked = key
  end

  protect_group(queue, subject, name, LASTING)

  Queue.set(queue, 'marks', (queue.state.marks or 0) + 1)
  local is_new = call('ZADD', key, 'NX', queue.state.marks, name) == 1
  if is_new and subject == 'watched' then count_watches(queue, name, 1) end
end

-- Deletes a group or a list of marks that a purge has taken. A watched workflow gets a note of its open jobs there.
function Note.drop_purged(queue, key)
  local workflow, list = string.match(key, '([^/.]*)%.(%a+%-%a+)$')
  local is_watched = OPEN_LISTS[list] and call('HEXISTS', Queue.key(queue, 'watches'), workflow) == 1
  local count = is_watched and list == 'open-jobs' and call('ZCARD', key) or 0

  unlink(key)
  call('ZREM', Queue.key(queue, 'groups'), key)
  if not is_watched then return end

  local ended = 0
  for ended_list in pairs(ENDED_LISTS) do ended = ended + call('ZCARD', list_key(queue, workflow, ended_list)) end

  add_mark(queue, workflow .. '.purged', string.format('%d.%d.%013d', count, ended, now))
  add_mark(queue, 'purged', workflow)
end

-- Writes the notes of a workflow's purges that sweep.lua has yet to write.
function Note.note_purges(queue, workflow)
  for list in pairs(OPEN_LISTS) do
    local key = list_key(queue, workflow, list)
    if Note.was_purged(queue, key) then Note.drop_purged(queue, key) end
  end
end

local function delete_mark(queue, subject, name)
  note_purges_before_change(queue, subject)

  local key = Queue.item_key(queue, 'marks', subject)
  if Note.was_purged(queue, key) or call('ZREM', key, name) == 0 then return end

  if subject == 'watched' then count_watches(queue, name, -1) end
  protect_group(queue, subject, name, queue.state.purges)
  if call('EXISTS', key) == 1 then return end

  call('ZREM', Queue.key(queue, 'groups'), key)
  queue.last_marked = nil
end

function Note.apply(queue, fields, at)
  local kind, subject, name = string.match(fields.key or '', '^(%a+):(.*)/(.-)$')
  if not kind or not fields.body then return end

  if kind == 'job' and name == 'waiting' then
    apply_pending(queue, subject, fields, at)
  elseif kind == 'unique' and not string.find(name, '^probe%.') then
    apply_lock(queue, subject, name, fields.body, at)
  elseif kind == 'group' and (name == 'plan' or string.find(name, '^%d')) then
    local change = fields.body == '' and delete_group_entry or add_group_entry
    change(queue, Queue.item_key(queue, 'group', subject), name, fields.body)
  elseif kind == 'workflow' then
    local change = fields.body == '' and delete_mark or add_mark
    change(queue, subject, name)
  end
end
