-- Makes a job due now. Returns nil unless it has a message and waits.

-- Looks for the timer of a job that 0.5.0 has delayed, among those next to its due time.
local function find_timer(queue, job)
  local timers, due = Queue.key(queue, 'timers'), job.row.due or now
  local later = call('ZRANGE', timers, due, '+inf', 'BYSCORE', 'LIMIT', 0, STEP)
  local earlier = call('ZRANGE', timers, due, '-inf', 'BYSCORE', 'REV', 'LIMIT', 0, STEP)

  for _, numbers in ipairs({later, earlier}) do
    for _, number in ipairs(numbers) do
      local _, flat = cmsgpack.unpack(call('HGET', Queue.key(queue, 'delayed'), number))
      if Message.read(queue, flat).job_id == job.id then return number end
    end
  end
end

local function advance_retry(queue, row)
  local retries = Stream.retry_set(row.stream, queue.state.group)
  call('ZADD', retries, 'XX', 'LT', now, row.entry)
end

return run(function(queue)
  if not Feed.catch_up(queue, {}) then return AGAIN end

  local job = Job.find(queue, request.job_id)
  local row = job.row
  local state = row and Job.state(row)
  if state ~= 'waiting' and state ~= 'retrying' then return nil end

  local timer = row.held == 'delay' and (Message.delayed(queue, row) and row.timer or find_timer(queue, job))
  local is_queued = row.entry and not row.reader
  if not timer and not is_queued then return nil end

  row.delay, row.is_hastened = nil, true
  row.due = row.due and math.min(row.due, now)
  Job.save(queue, job)

  if timer then Message.release(queue, timer) else advance_retry(queue, row) end
  queue.wakes_workers = true
  return 1
end)
