-- Deletes the jobs that have ended more than `age_ms` ago, although they were to be kept for longer.

return run(function(queue)
  local newest = '(' .. Index.floor(request.age_ms)
  local budget = STEP
  for _, index in ipairs(Index.all(queue)) do
    if index.lasts and index.lasts > request.age_ms and index.state ~= 'unknown' then
      for _, member in ipairs(call('ZRANGE', index.key, '-', newest, 'BYLEX', 'LIMIT', 0, budget)) do
        local job = Index.find(queue, index, member)
        if job then Job.delete(queue, job) end
        budget = budget - 1
      end
      if budget == 0 then return 1 end
    end
  end
  return 0
end)
