-- Reads rows through their indexes, and clears the indexes of rows that are gone.

-- Returns a row as the JSON of `StoredJob`, without its large fields.
function Job.describe(job)
  local row = job.row
  local described = cjson.encode({
    id = job.id,
    state = Job.state(row),
    since_ms = row.since,
    task = row.task,
    attempt = row.attempt,
    worker = row.worker,
    started_ms = row.started,
    enqueued_ms = row.enqueued,
    encoding = row.encoding,
    error = row.error,
    moved_to = row.moved_to,
    run_ms = row.ran,
    delay_ms = row.delay,
  })
  if not row.due then return described end

  -- cjson would write a number of more than 14 digits as a float, and 0.5.0 has stored such due times.
  return string.format('{"due_ms":%.0f,', row.due) .. string.sub(described, 2)
end

-- Returns the job of a member, or nil after removing a member whose row is gone or elsewhere.
function Index.find(queue, index, member)
  local job = Job.find(queue, Index.job_id(member))
  if job.index == index.name and job.member == member then return job end

  call('ZREM', index.key, member)
end

-- Checks the oldest rows of each index, since streams are trimmed from their start. Returns whether it has finished.
function Index.prune(queue)
  local budget = STEP
  for _, index in ipairs(Index.all(queue)) do
    local oldest = call('ZRANGE', index.key, 0, 0)[1]
    while oldest and not index.lasts and not Index.find(queue, index, oldest) do
      budget = budget - 1
      if budget == 0 then return false end
      oldest = call('ZRANGE', index.key, 0, 0)[1]
    end

    if not oldest then
      call('SREM', Queue.key(queue, 'indexes'), index.name)
      queue.grown_indexes[index.name] = nil
    end
  end
  return true
end
