-- Cancels a job. Returns nil if it is done, failed or unknown.

return run(function(queue)
  if not Feed.catch_up(queue, {}) then return AGAIN end

  local job = Job.find(queue, request.job_id)
  if not job.row or (ENDED[job.row.state] and job.row.state ~= 'cancelled') then return nil end

  -- A repeated call copies again, because its client may not have sent the first copies to other slots.
  if not job.expires then
    Feed.copy(queue, 'cancellation', {'body', '1', 'key', job.id})
    Feed.copy_row(queue, job, {state = 'cancelled', attempt = 0, lasts = DAY / 1000})
  end

  if job.row.state == 'cancelled' then Job.save(queue, job) else Record.cancel(queue, job, now) end
  return 1
end)
