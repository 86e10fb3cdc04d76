-- Cancels a job. Returns nil if it is done, failed or unknown.

return run(function(queue)
  if not Feed.catch_up(queue, {}) then return AGAIN end

  return cancel(queue, Job.find(queue, request.job_id))
end)
