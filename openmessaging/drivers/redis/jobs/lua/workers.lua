-- Lists `worker` with its `report` for the next `lasts_ms`. Without a worker, returns those that are listed, or with
-- `with_reports` the name and the report of each that has one.

local function report_key(queue, worker)
  return Queue.item_key(queue, 'worker', worker)
end

local function reports_of(queue, workers)
  local reports = {}
  for _, worker in ipairs(workers) do
    local report = call('HGET', report_key(queue, worker), 'report')
    if report then reports[#reports + 1] = {worker, report} end
  end
  return reports
end

return run(function(queue)
  local key = Queue.key(queue, 'workers')
  if not request.worker then
    local workers = call('ZRANGE', key, now + 1, '+inf', 'BYSCORE')
    return request.with_reports and reports_of(queue, workers) or workers
  end

  if request.lasts_ms == 0 then
    call('DEL', report_key(queue, request.worker))
    return call('ZREM', key, request.worker)
  end

  call('HSET', report_key(queue, request.worker), 'report', request.report)
  expire(report_key(queue, request.worker), request.lasts_ms)

  local is_new = call('ZADD', key, now + request.lasts_ms, request.worker) == 1
  expire(key, request.lasts_ms)
  if not is_new then return end

  for _, lapsed in ipairs(call('ZRANGE', key, '-inf', now, 'BYSCORE', 'LIMIT', 0, STEP)) do
    call('ZREM', key, lapsed)
  end
end)
