-- Returns a list of task, state and count, in which a pair may occur several times.

return run(function(queue)
  if not Feed.catch_up(queue, {}) or not Index.prune(queue) then return AGAIN end

  local counts = {}
  for _, index in ipairs(Index.all(queue)) do
    if index.state == 'running' then -- Their workers may be gone. There are no more of them than workers have slots.
      for _, member in ipairs(call('ZRANGE', index.key, 0, -1)) do
        local job = Index.find(queue, index, member)
        if job then counts[#counts + 1] = {index.task, Job.state(job.row), 1} end
      end
    elseif index.state ~= 'unknown' then
      local count = call('ZLEXCOUNT', index.key, '[' .. Index.floor(index.lasts), '+')
      counts[#counts + 1] = {index.task, index.state, count}
    end
  end
  return counts
end)
