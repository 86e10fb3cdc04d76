-- Returns a job's checkpoint, or nil.

return run(function(queue)
  local job = Job.load(queue, request.job_id)
  return job.row and call('HGET', job.key, 'checkpoint')
end)
