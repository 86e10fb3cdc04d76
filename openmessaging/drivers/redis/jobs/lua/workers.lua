-- Lists `worker` for the next `lasts_ms`. Without a worker, returns those that are listed.

return run(function(queue)
  local key = Queue.key(queue, 'workers')
  if not request.worker then return call('ZRANGE', key, now + 1, '+inf', 'BYSCORE') end
  if request.lasts_ms == 0 then return call('ZREM', key, request.worker) end

  local is_new = call('ZADD', key, now + request.lasts_ms, request.worker) == 1
  expire(key, request.lasts_ms)
  if not is_new then return end

  for _, lapsed in ipairs(call('ZRANGE', key, '-inf', now, 'BYSCORE', 'LIMIT', 0, STEP)) do
    call('ZREM', key, lapsed)
  end
end)
