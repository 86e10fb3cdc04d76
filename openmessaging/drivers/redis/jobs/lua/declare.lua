-- Stores the `limits` of tasks. A null removes one.

return run(function(queue)
  if queue.state.group ~= request.group then return nil end

  local limits = to_object(call('HGET', Queue.key(queue, 'table'), 'limits'))
  for task, limit in pairs(request.limits) do limits[task] = limit ~= cjson.null and limit or nil end
  call('HSET', Queue.key(queue, 'table'), 'limits', cjson.encode(limits))
end)
