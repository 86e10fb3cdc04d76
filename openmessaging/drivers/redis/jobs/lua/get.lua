-- Returns a job's description, call, value, secrets, attempts and the id of its dead letter, or nil.
--
-- The last item is the ms after which a job reads as cancelled, though nobody has written anything.
-- With `waits`, the job's end gives a signal.

return run(function(queue)
  if not Feed.catch_up(queue, {}) then return AGAIN end

  local job = Job.find(queue, request.job_id)
  local row = job.row
  if not row then
    local dropped = Drop.describe(queue, job.id)
    return dropped and {dropped, false, false, false, false, false, false}
  end

  if request.waits and not ENDED[row.state] and not row.is_awaited then
    row.is_awaited = true
    Job.save(queue, job)
  end

  local value, secrets, attempts = unpack(call('HMGET', job.key, 'value', 'secrets', 'attempts'))
  local lapses_in = row.is_cancelling and row.leased_until - now
  return {Job.describe(job), Job.call(job), value, secrets, attempts, row.letter or false, lapses_in or false}
end)
