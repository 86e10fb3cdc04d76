-- Returns the JSON of the `LimitUsage` of a `task` and a `key`, or nil if the task has no limit.

return run(function(queue)
  if not Queue.is_limited(queue, request.task) then return nil end
  Place.reconcile(queue)

  local lane = Limit.lane_of(queue, request)
  return cjson.encode({
    limit = Limit.all(queue)[request.task],
    running = lane and Lane.running(queue, lane),
    next_start_ms = lane and Starts.next_time(queue, lane),
  })
end)
