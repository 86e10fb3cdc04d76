-- Cancels a job on behalf of a client.

-- Marks a job as cancelled, and leaves its message to a worker. Returns false if it is done, failed or unknown.
local function cancel(queue, job)
  if not job.row or (ENDED[job.row.state] and job.row.state ~= 'cancelled') then return false end

  -- A repeated call copies again, because its client may not have sent the first copies to other slots.
  if not job.expires then
    Feed.copy(queue, 'cancellation', {'body', '1', 'key', job.id})
    Feed.copy_row(queue, job, {state = 'cancelled', attempt = 0, lasts = DAY / 1000})
  end

  if job.row.state == 'cancelled' then Job.save(queue, job) else Record.cancel(queue, job, now) end
  return true
end
