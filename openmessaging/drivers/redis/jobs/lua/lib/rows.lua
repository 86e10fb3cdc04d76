-- Stores rows and keeps their indexes.
--
-- A job is a hash. Its field `row` has all that is small, and fields such as `call` and `value` have the rest.
-- Each row is in one index, a sorted set of `SINCE ID` that is named `STATE:LIFE:TASK`. LIFE says what keeps its rows:
-- a `message` in a stream, a dead `letter`, being `held` for later, or a number of ms. So the rows of an index mostly
-- end in their order, and Redis can expire an index together with its newest row.

local ENDED = {done = true, failed = true, cancelled = true, unknown = true}
local REDRIVE = 'redrive' -- the group that settles dead letters
local MAX_DROPS = 20000 -- how many dropped jobs a queue remembers, for a day each
local MOVE_MS = 60000 -- how long a group counts as being moved if the client that moves it falls silent
local IMPORT_LAG = 2000 -- the ms by which the records in another slot may be ahead of the rows

local Index = {}

local padded_time = remembered(function(ms) return string.format('%013d', math.max(ms, 0)) end)

function Index.member(since, job_id)
  return padded_time(since) .. job_id
end

function Index.job_id(member)
  return string.sub(member, 14)
end

-- Returns the member below which all have expired.
function Index.floor(lasts)
  return Index.member(lasts and now - lasts + 1 or 0, '')
end

function Index.all(queue)
  local indexes = {}
  for at, name in ipairs(call('SMEMBERS', Queue.key(queue, 'indexes'))) do
    local state, life, task = string.match(name, '^(%a+):(%w+):(.*)')
    local key = Queue.item_key(queue, 'index', name)
    indexes[at] = {name = name, key = key, state = state, lasts = tonumber(life), task = task}
  end
  return indexes
end

local function add_to_index(queue, name, member, lasts)
  local key = Queue.item_key(queue, 'index', name)
  call('ZADD', key, '0', member)
  if queue.grown_indexes[name] then return end

  queue.grown_indexes[name] = true
  call('SADD', Queue.key(queue, 'indexes'), name)
  if not lasts then return end

  local expired = call('ZLEXCOUNT', key, '-', '(' .. Index.floor(lasts))
  if expired > 0 then call('ZREMRANGEBYRANK', key, 0, math.min(expired, 10 * STEP) - 1) end
  expire(key, lasts)
end

local function life_of(row)
  if row.letter then return 'letter' end
  if row.entry then return 'message' end
  if row.held or not ENDED[row.state] then return 'held' end
  return row.lasts or 0
end

local life_text = remembered(function(life) return ':' .. life .. ':' end)

local function index_of(row)
  return row.state .. life_text(life_of(row)) .. (row.task or '')
end

local function remove_from_index(queue, job)
  if not job.index then return end

  call('ZREM', Queue.item_key(queue, 'index', job.index), job.member)
  if job.expires then queue.grown_indexes[job.index] = nil end -- An emptied index loses its expiry.
end

local function wake_waiters(queue, job)
  if job.row.is_awaited then Queue.signal(queue, 'endings', job.id) end
  job.row.is_awaited = nil
end

-- The jobs whose messages were taken away before their end. They have no rows, so all else treats them as gone.
local Drop = {}

function Drop.forget(queue, job_id)
  call('ZREM', Queue.key(queue, 'drop-times'), job_id)
  call('HDEL', Queue.key(queue, 'drops'), job_id)
end

function Drop.remember(queue, job, reason)
  local times, drops = Queue.key(queue, 'drop-times'), Queue.key(queue, 'drops')
  if call('ZCARD', times) >= MAX_DROPS then Drop.forget(queue, call('ZRANGE', times, 0, 0)[1]) end

  call('ZADD', times, now, job.id)
  call('HSET', drops, job.id, reason .. ' ' .. (job.row.task or ''))
  if queue.has_dropped then return end

  queue.has_dropped = true
  Queue.set(queue, 'drops_until', now + DAY)
  expire(times, DAY)
  expire(drops, DAY)
end

-- Returns a dropped job as the JSON of `StoredJob`, or nil.
function Drop.describe(queue, job_id)
  local time = tonumber(call('ZSCORE', Queue.key(queue, 'drop-times'), job_id))
  local drop = time and now < time + DAY and call('HGET', Queue.key(queue, 'drops'), job_id)
  if not drop then return nil end

  local reason, task = string.match(drop, '^(%S+) (.*)')
  return cjson.encode({id = job_id, state = 'unknown', since_ms = time, task = task ~= '' and task or nil, error = reason})
end

-- A job in a script has its `id`, its `row` unless it is unknown, and the large `fields` that are yet to be stored.
local Job = {}

function Job.create(queue, job, at)
  if now < (queue.state.drops_until or 0) then Drop.forget(queue, job.id) end

  job.row = {state = 'waiting', since = at, attempt = 0, redrives = 0, purges = queue.state.purges}
  return job.row
end

function Job.set_field(job, name, value)
  job.fields[#job.fields + 1] = name
  job.fields[#job.fields + 1] = value
end

-- Keeps a message's body as the job's call, unless debouncing has stored a newer one.
function Job.keep_call(job, message)
  if not job.row.has_newest_call then Job.set_field(job, 'call', message.fields.body or '') end
end

-- Returns a job's call, or false. Until its first attempt, only its message may have it.
function Job.call(job)
  local body = call('HGET', job.key, 'call')
  if body or not job.row.entry then return body end

  return to_map(Stream.fields(job.row.stream, job.row.entry) or {}).body or false
end

-- Notes where a job's message is. Without arguments, it has none any more.
function Job.place(row, stream, entry, held)
  row.stream, row.entry, row.held = stream, entry, held
  row.reader, row.missed, row.timer = nil, nil, nil
end

-- Notes the time at which a job's ttl passes. Without `deadline`, it never does.
function Job.set_deadline(queue, job, deadline)
  if deadline then
    call('ZADD', Queue.key(queue, 'deadlines'), deadline, job.id)
  elseif job.row.has_deadline then
    call('ZREM', Queue.key(queue, 'deadlines'), job.id)
  end
  job.row.has_deadline = deadline and true or nil
end

-- Frees one of a job's unique keys, or all of them without `digest`.
function Job.release_lock(queue, job_id, digest)
  local locks, owner = Queue.key(queue, 'locks'), '@' .. job_id
  local kept = {}
  for held in string.gmatch(call('HGET', locks, owner) or '', '%S+') do
    if digest and held ~= digest then
      kept[#kept + 1] = held
    else
      call('HDEL', locks, held, owner)
    end
  end

  if #kept > 0 then call('HSET', locks, owner, table.concat(kept, ' ')) end
end

function Job.delete(queue, job)
  wake_waiters(queue, job)
  Job.set_deadline(queue, job, nil)
  remove_from_index(queue, job)
  call('DEL', job.key)
  job.row, job.index, job.expires, job.fields = nil, nil, nil, {}
end

function Job.save(queue, job)
  local row = job.row
  local life = life_of(row)
  local lasts = type(life) == 'number' and life or nil
  if lasts and row.since + lasts <= now then return Job.delete(queue, job) end

  local index, member = index_of(row), Index.member(row.since, job.id)
  if index ~= job.index or member ~= job.member then
    remove_from_index(queue, job)
    add_to_index(queue, index, member, lasts)
  end

  if ENDED[row.state] then
    wake_waiters(queue, job)
    Job.set_deadline(queue, job, nil)
    row.joins = nil
  end

  call('HSET', job.key, 'row', cmsgpack.pack(row), unpack(job.fields))
  if lasts then
    expire(job.key, row.since + lasts - now)
  elseif job.expires then
    call('PERSIST', job.key)
  end
  job.index, job.member, job.expires, job.fields = index, member, lasts ~= nil, {}
end

-- A waiting row has the number of the attempt that was given back. That no longer counts once the job ends.
local function uncount_given_back(row)
  if row.state == 'waiting' then row.attempt = math.max(row.attempt - 1, 0) end
end

function Job.set_cancelled(row, at)
  uncount_given_back(row)
  row.state, row.since, row.is_cancelling = 'cancelled', at, nil
  row.lasts = row.lasts or DAY
end

-- Lets go of a job whose message or dead letter is gone. One that has ended or was cancelled stays for its time.
-- Any other is remembered as dropped if there is a `reason`, unless a client that emulates may have run it.
local function abandon(queue, job, reason)
  Job.release_lock(queue, job.id)
  if job.row.is_cancelling then Job.set_cancelled(job.row, now) end
  if not ENDED[job.row.state] then
    if reason and not Queue.is_shared(queue) then Drop.remember(queue, job, reason) end
    return Job.delete(queue, job)
  end

  job.row.letter = nil
  Job.place(job.row)
  Job.save(queue, job)
end

function Job.load(queue, job_id)
  local job = {id = job_id, key = Queue.item_key(queue, 'row', job_id), fields = {}}
  local packed = call('HGET', job.key, 'row')
  if not packed then return job end

  local row = cmsgpack.unpack(packed)
  job.row, job.index, job.member = row, index_of(row), Index.member(row.since, job_id)
  job.expires = type(life_of(row)) == 'number'

  local was_purged = row.purges ~= queue.state.purges and not (job.expires or row.letter)
  row.purges = queue.state.purges
  if was_purged then
    abandon(queue, job, 'purged')
  elseif job.expires and row.since + life_of(row) <= now then
    Job.delete(queue, job)
  end
  return job
end

-- Returns the state that a row reads as.
function Job.state(row)
  if row.state ~= 'running' or now < row.leased_until then return row.state end
  return row.is_cancelling and 'cancelled' or 'retrying'
end

function Job.is_cancelled(row)
  return row ~= nil and (row.state == 'cancelled' or row.is_cancelling == true)
end

local function has_lost_letter(queue, row)
  if queue.is_spread then return is_before(row.letter, queue.state.first_letter or '0-0') end

  local letters = Queue.feed(queue, 'letter')
  return letters and not Stream.unsettled(letters.stream, REDRIVE, row.letter)
end

local function has_lost_message(queue, job)
  local row = job.row
  if Stream.unsettled(row.stream, row.reader or queue.state.group, row.entry) then return false end
  if request.is_thorough then return true end
  if Job.state(row) == 'running' then return false end -- It may go on after an early acknowledgement.
  if not (queue.is_spread and queue.is_shared) then return true end

  row.missed = row.missed or now
  Job.save(queue, job)
  return now - row.missed > IMPORT_LAG
end

-- Returns why an entry no longer waits, or nil if some consumer may have processed it.
local function reason_for_loss(queue, stream, entry)
  if entry == '0-1' then return nil end -- It stands for a message that the table has never seen.
  if now < (queue.state.moving_until or 0) then return 'skipped' end
  if Stream.fields(stream, entry) then return nil end

  local settings, options = unpack(call('HMGET', queue.config, queue.name, queue.name .. '/options'))
  local has_limit = tonumber(to_object(settings).retention_age) or tonumber(to_object(options).maxlen)
  return has_limit and 'retention' or nil
end

-- Loads a job, and checks that what keeps it is still there. Any client may have trimmed or acknowledged that.
function Job.find(queue, job_id)
  local job = Job.load(queue, job_id)
  local row = job.row
  if not row then return job end

  if row.letter and has_lost_letter(queue, row) then
    abandon(queue, job)
  elseif row.entry and has_lost_message(queue, job) then
    abandon(queue, job, reason_for_loss(queue, row.stream, row.entry))
  elseif row.joins and row.state == 'waiting' then
    Job.send_dropped_joins(queue, job)
  end
  return job
end
