-- Frees what a worker's finished jobs leave behind. `finished` has the ids of their entries, for each partition.
--
-- A stream is trimmed only up to its oldest unsettled entry, which may wait for days. So the finished entries behind
-- that are deleted one by one. Returns the partitions and ids of those that must stay for now.

local IDLE_CONSUMER_MS = 60000

local function delete_finished(stream, partition, ids, kept)
  local first = call('XRANGE', stream, '-', '+', 'COUNT', 1)[1]
  if not first then return end

  local groups = call('XINFO', 'GROUPS', stream)
  for _, id in ipairs(ids) do
    local was_trimmed = is_before(id, first[1])
    if not was_trimmed and Stream.is_needed(stream, groups, id) then
      kept[#kept + 1] = {partition - 1, id}
    elseif not was_trimmed then
      call('XDEL', stream, id)
    end
  end
end

local function delete_idle_consumers(stream)
  for _, consumer in ipairs(redis.pcall('XINFO', 'CONSUMERS', stream, request.group)) do
    local name, pending, idle = consumer[2], consumer[4], consumer[6]
    if pending == 0 and idle > IDLE_CONSUMER_MS and string.find(name, '^oms%-') then
      call('XGROUP', 'DELCONSUMER', stream, request.group, name)
    end
  end
end

return run(function(queue)
  if not Feed.catch_up(queue, {}) or not Index.prune(queue) then return AGAIN end

  local deletes = Queue.deletes_consumed(queue)
  local kept = {}
  for partition, stream in ipairs(queue.streams) do
    if deletes then delete_finished(stream, partition, request.finished[partition] or {}, kept) end
    delete_idle_consumers(stream)
  end
  return kept
end)
