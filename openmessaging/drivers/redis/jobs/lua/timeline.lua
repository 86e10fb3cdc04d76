-- Returns a list of task, state, interval and count for the done and failed jobs. A triple may occur several times.

local function count_between(index, from_ms, until_ms)
  if index.lasts then from_ms = math.max(from_ms, now - index.lasts + 1) end
  return call('ZLEXCOUNT', index.key, '[' .. Index.member(from_ms, ''), '(' .. Index.member(until_ms, ''))
end

local function add_counts(counts, index)
  local left = count_between(index, request.start_ms, request.start_ms + request.count * request.step_ms)

  for interval = request.count - 1, 0, -1 do
    if left == 0 then return end

    local from_ms = request.start_ms + interval * request.step_ms
    local count = count_between(index, from_ms, from_ms + request.step_ms)
    if count > 0 then counts[#counts + 1] = {index.task, index.state, interval, count} end
    left = left - count
  end
end

return run(function(queue)
  if not Feed.catch_up(queue, {}) or not Index.prune(queue) then return AGAIN end

  local counts = {}
  for _, index in ipairs(Index.all(queue)) do
    if index.state == 'done' or index.state == 'failed' then add_counts(counts, index) end
  end
  return counts
end)
