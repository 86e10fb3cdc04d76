-- Applies records and dead letters to rows, by the rules of spec/job-table.md.

local KEPT_ATTEMPTS = 21 -- the first and the latest 20
local INTERRUPTED = 'its worker was shut down before it ended' -- as in model/jobs/types.py
local FOREVER = 36500 * DAY
local LETTER_LAG = 60000 -- the ms for which a failed job's row waits for its dead letter to be read from another slot
local STATES = {waiting = true, running = true, retrying = true, done = true, failed = true, cancelled = true}
local TEXTS = {'body', 'error', 'exception', 'task', 'worker', 'moved_to'}
local FLAGS = {'interrupted', 'skipped', 'has_call'}

local Record = {}

local function add_attempt(job, attempt)
  local attempts = job.row.has_attempts and cjson.decode(call('HGET', job.key, 'attempts')) or {}
  if #attempts >= KEPT_ATTEMPTS then table.remove(attempts, 2) end

  attempts[#attempts + 1] = attempt
  job.row.has_attempts = true
  Job.set_field(job, 'attempts', cjson.encode(attempts))
end

-- Moves the open attempt to those that are over. With an empty `ending`, its worker was lost.
local function close_attempt(job, ending)
  local row = job.row
  if not row.started then return end

  ending.number, ending.worker, ending.started_ms = row.attempt, row.worker, row.started
  row.ran = ending.ended_ms and ending.ended_ms - row.started
  row.started = nil
  add_attempt(job, ending)
end

function Record.set_value(job, encoding, value)
  if encoding == '' then encoding = nil end
  if encoding or job.row.encoding then Job.set_field(job, 'value', encoding and value or '') end
  job.row.encoding = encoding
end

function Record.open_attempt(job, redrives, attempt, worker, at)
  close_attempt(job, {})
  Record.set_value(job)

  local row = job.row
  row.state, row.since, row.started = 'running', at, at
  row.redrives, row.attempt, row.worker = redrives, attempt, worker
  row.error, row.letter = nil, nil
end

-- Asks for a job to be cancelled. One that runs may finish before its worker hears of this.
function Record.cancel(queue, job, at)
  if job.row.attempt > 0 then Queue.signal(queue, 'cancellations', job.id) end

  if job.row.state == 'running' then
    job.row.is_cancelling = true
  else
    Job.set_cancelled(job.row, at)
  end

  if job.row.is_cancelling and job.row.is_awaited then Queue.signal(queue, 'endings', job.id) end
  Job.save(queue, job)
end

local function apply_running(job, report, body, at)
  local row = job.row
  local is_open = row.started and row.redrives == report.redrives and row.attempt == report.attempt
  if row.is_cancelling and not is_open then return Job.set_cancelled(row, at) end

  if not is_open then
    Record.open_attempt(job, report.redrives, report.attempt, report.worker or row.worker or '', at)
  end
  row.worker = report.worker or row.worker
  row.leased_until = at + report.lasts

  if not report.worker then
    Record.set_value(job, report.body, body)
  elseif body ~= '' then
    Job.set_field(job, 'call', body)
  end
end

local function apply_move(queue, job, target, at)
  for _, other in ipairs(queues) do
    local moved = other.name == target and Job.is_cancelled(job.row) and Job.load(other, job.id)
    if moved and moved.row then Record.cancel(other, moved, at) end
  end

  Job.delete(queue, job)
  local row = Job.create(queue, job, at)
  row.state, row.moved_to, row.lasts = 'unknown', target, DAY
end

local function may_resume(row)
  return row.state ~= 'done' and row.state ~= 'cancelled' and row.state ~= 'unknown'
end

function Record.set_checkpoint(queue, job_id, checkpoint)
  local job = Job.load(queue, job_id)
  if not job.row or not may_resume(job.row) then return end

  job.row.has_checkpoint = true
  Job.set_field(job, 'checkpoint', checkpoint)
  Job.save(queue, job)
end

local function drop_checkpoint(job)
  if job.row.has_checkpoint then call('HDEL', job.key, 'checkpoint') end
  job.row.has_checkpoint = nil
end

-- Ends a job that no worker has, and keeps it for `lasts` ms. Leaves it unsaved.
function Record.withdraw(job, state, reason, lasts)
  close_attempt(job, {})
  drop_checkpoint(job)
  Record.set_value(job)

  local row = job.row
  uncount_given_back(row)
  row.state, row.since, row.error, row.lasts = state, now, reason, math.min(lasts, FOREVER)
  row.is_cancelling, row.delay = nil, nil
  Job.place(row)
end

-- Returns the number of the latest attempt that began, for a job that ends outside of one.
local function attempt_before(row, report)
  if row.redrives ~= report.redrives then return 0 end
  if row.attempt == report.attempt then return math.max(row.attempt - 1, 0) end

  uncount_given_back(row)
  return row.attempt
end

local function apply_outcome(job, report, body, at)
  local row = job.row
  local is_same_attempt = row.redrives == report.redrives and row.attempt == report.attempt
  if not is_same_attempt then
    close_attempt(job, {})
  elseif report.state == 'waiting' and report.interrupted then
    close_attempt(job, {ended_ms = at, error = INTERRUPTED})
  elseif report.state == 'waiting' or report.skipped then
    row.started = nil
  else
    local traceback = report.exception and body
    close_attempt(job, {ended_ms = at, error = report.error, exception = report.exception, traceback = traceback})
  end

  local attempt = report.skipped and attempt_before(row, report) or report.attempt

  -- A worker that emulates writes the record of a failure and the dead letter in any order.
  local is_dead = row.letter and row.redrives == report.redrives and report.state ~= 'done'
  if not is_dead then row.state, row.letter = report.state, nil end

  row.since, row.error = at, report.error
  row.delay = to_count(report.delay_ms)
  row.redrives, row.attempt = report.redrives, attempt
  if report.state ~= 'waiting' then row.lasts = report.lasts end
  if row.is_cancelling and row.state ~= 'done' then Job.set_cancelled(row, at) end
  row.is_cancelling = nil

  Record.set_value(job, report.state == 'done' and report.body or nil, body)
  if type(report.secrets) == 'table' then Job.set_field(job, 'secrets', cmsgpack.pack(report.secrets)) end
  if ENDED[report.state] then Job.place(row) end
  if not may_resume(row) then drop_checkpoint(job) end
end

local function counts(row, report)
  if report.state == 'done' then return true end
  if row.state == 'done' then return false end
  if report.state == 'cancelled' or report.moved_to then return true end
  if row.state == 'cancelled' then return false end
  if report.redrives ~= row.redrives then return report.redrives > row.redrives end
  return report.attempt >= row.attempt
end

-- Drops the fields of another type. It assigns to no absent field, since even nil would make the table grow.
local function drop_unless(report, names, kind)
  for at = 1, #names do
    local value = report[names[at]]
    if value ~= nil and type(value) ~= kind then report[names[at]] = nil end
  end
end

local function read_report(text)
  local report = to_object(text)
  if not STATES[report.state] then return nil end

  local seconds = tonumber(report.lasts)
  report.lasts = math.min(seconds and to_count(seconds * 1000) or FOREVER, FOREVER)
  report.attempt, report.redrives = to_count(report.attempt) or 0, to_count(report.redrives) or 0
  drop_unless(report, TEXTS, 'string')
  drop_unless(report, FLAGS, 'boolean')
  return report
end

function Record.apply(queue, fields, at, is_imported)
  local report = fields.key and read_report(fields.job)
  if not report then return end

  local job = Job.load(queue, fields.key)
  local row = job.row
  if not row then
    row = Job.create(queue, job, at)
    -- Its message would have been imported before. Unless its end follows, the job was purged.
    if is_imported then Job.place(row, queue.native, '0-1') end
  end
  if not counts(row, report) then return end

  if report.has_call then Job.set_field(job, 'call', fields.body or '') end
  row.task = report.task or row.task
  row.enqueued = row.enqueued or to_count(report.enqueued_ms)

  local has_history = row.started or row.has_attempts or row.has_checkpoint
  local awaits_letter = queue.is_spread and report.state == 'failed' and has_history and not row.letter
  row.lasts_after_letter = awaits_letter and report.lasts or nil
  if awaits_letter then report.lasts = math.max(report.lasts, LETTER_LAG) end

  if report.moved_to then
    apply_move(queue, job, report.moved_to, at)
  elseif report.state == 'running' then
    apply_running(job, report, fields.body or '', at)
  elseif report.state == 'cancelled' and report.attempt == 0 then
    row.lasts = report.lasts
    return Record.cancel(queue, job, at)
  else
    apply_outcome(job, report, fields.body or '', at)
  end
  Job.save(queue, job)
end

function Record.apply_letter(queue, message, id, at)
  local fields = message.fields
  local is_of_this_queue = (fields['dead-letter.queue'] or queue.name) == queue.name
  if not message.job_id or not is_of_this_queue then return end

  local job = Job.load(queue, message.job_id)
  local row = job.row or Job.create(queue, job, at)
  local is_outdated = row.state == 'done' or Job.is_cancelled(row) or message.redrives < row.redrives
  if is_outdated or row.letter == id then return end

  if row.state ~= 'failed' then
    row.state, row.since, row.error = 'failed', at, fields['dead-letter.reason']
    row.redrives, row.attempt = message.redrives, to_count(fields['dead-letter.delivery-count']) or row.attempt
  end

  if not (row.started or row.has_attempts) then -- It has outlived its records.
    row.task, row.enqueued = message.task, message.born
    Job.keep_call(job, message)

    local traceback = fields['dead-letter.traceback']
    local attempt = {number = row.attempt, worker = '', started_ms = 0, ended_ms = at, error = row.error}
    attempt.traceback = traceback
    if traceback then add_attempt(job, attempt) end
  end

  row.letter = id
  row.lasts = row.lasts_after_letter or row.lasts
  row.lasts_after_letter = nil
  Job.place(row)
  Job.save(queue, job)
end
