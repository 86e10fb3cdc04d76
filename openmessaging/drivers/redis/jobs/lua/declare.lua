-- Stores the `limits` of tasks, where a null removes one. Returns the epoch of the group's limits, or nil.
--
-- An epoch begins with the first limit and ends with the group. By it, a claim notices that its limits were lost.

local function is_same_limit(one, other)
  if not one or not other then return one == other end

  for _, field in ipairs({'by_key', 'concurrency', 'starts', 'period_ms'}) do
    if one[field] ~= other[field] then return false end
  end
  return true
end

return run(function(queue)
  if queue.state.group ~= request.group then return nil end

  local limits, has_changed = Limit.all(queue), false
  for task, declared in pairs(request.limits) do
    local limit = declared ~= cjson.null and declared or nil
    has_changed = has_changed or not is_same_limit(limit, limits[task])
    limits[task] = limit
  end

  if has_changed then
    Queue.set(queue, 'limits_epoch', queue.state.limits_epoch or now)
    Limit.store(queue, limits)
    Place.rebuild(queue)
  end
  return queue.state.limits_epoch
end)
