-- Returns the ids of up to `limit` jobs that wait without a lease, although their ttl has passed.
-- It also returns the id up to which each of the queue's streams has been indexed.

local function is_leased(queue, row)
  local holder = row.entry and Stream.holder(row.stream, queue.state.group, row.entry)
  return holder and not is_parking(holder)
end

-- Reads a job's deadline anew, because clients of 0.5.0 change jobs without updating the index.
local function check_deadline(queue, job)
  local row = job.row
  local waits = row and not ENDED[row.state]
  local flat = waits and (row.entry and Stream.fields(row.stream, row.entry) or Message.delayed(queue, row))
  local deadline = flat and Message.deadline(job, Message.read(queue, flat, nil, row.entry))

  if deadline then
    call('ZADD', Queue.key(queue, 'deadlines'), deadline, job.id)
  else
    call('ZREM', Queue.key(queue, 'deadlines'), job.id)
  end
  return deadline and deadline <= now
end

return run(function(queue)
  if Queue.is_shared(queue) then return {{}, {}} end -- None of them could be withdrawn.
  if not Feed.catch_up(queue) then return AGAIN end

  local expired, passed, corrected = {}, 0, 0
  while #expired < request.limit do
    local first = call('ZRANGE', Queue.key(queue, 'deadlines'), passed, passed, 'WITHSCORES')
    if not first[1] or tonumber(first[2]) > now then break end

    local job = Job.find(queue, first[1])
    if check_deadline(queue, job) then
      passed = passed + 1 -- No more of them are leased than workers have slots.
      if not is_leased(queue, job.row) then expired[#expired + 1] = job.id end
    else
      corrected = corrected + 1
    end
    if corrected == STEP then return AGAIN end
  end

  local cursors = {}
  for partition, stream in ipairs(queue.streams) do cursors[partition] = queue.state.cursors[stream] or '0-0' end
  return {expired, cursors}
end)
