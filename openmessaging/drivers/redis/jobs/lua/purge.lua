-- Drops all messages of a queue, and returns their number. Its rows count as missing until sweep.lua removes them.

local function drop_pending(stream, group)
  for _, consumer in ipairs(redis.pcall('XPENDING', stream, group)[4] or {}) do
    call('XGROUP', 'DELCONSUMER', stream, group, consumer[1])
  end
  unlink(Stream.retry_set(stream, group))
end

-- Redis would go on counting the purged entries that a group has not read as its lag.
local function skip_unread(stream, group)
  local added = to_map(redis.pcall('XINFO', 'STREAM', stream))['entries-added']
  if added then redis.pcall('XGROUP', 'SETID', stream, group, '$', 'ENTRIESREAD', added) end
end

return run(function(queue)
  if not Feed.catch_up(queue) then return AGAIN end -- A job without a row could not be remembered as dropped.

  local purged = call('ZCARD', Queue.key(queue, 'timers'))
  for _, stream in ipairs(queue.streams) do
    purged = purged + call('XTRIM', stream, 'MAXLEN', 0)
    if queue.state.group then
      drop_pending(stream, queue.state.group)
      skip_unread(stream, queue.state.group)
    end
  end

  for _, kind in ipairs({'timers', 'delayed', 'deadlines', 'locks', 'plans', 'plan-times'}) do
    unlink(Queue.key(queue, kind))
  end
  Queue.set(queue, 'next_due', nil)
  Queue.set(queue, 'purges', queue.state.purges + 1)
  if queue.state.limited then Place.rebuild(queue) end
  return purged
end)
