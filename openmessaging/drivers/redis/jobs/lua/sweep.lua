-- Checks one step of all rows that do not expire, after a command has taken messages or dead letters away.
--
-- Returns the position at which to go on, or nil at the end. With `rewinds`, the stream is indexed again.

-- Drops some watches of a deleted queue, and notes the newest of their workflows. Those that outlive the queue would
-- otherwise take the jobs that it has lost for done. Returns whether all watches are gone.
local function drop_watches(queue)
  local watched, lost = Queue.item_key(queue, 'marks', 'watched'), Queue.key(queue, 'lost')
  local names = call('ZRANGE', watched, 0, STEP - 1)
  if #names == 0 then return true end

  local newest = call('HGET', lost, 'workflow') or ''
  for _, name in ipairs(names) do
    local workflow = string.match(name, '^[^.]*')
    if workflow > newest then newest = workflow end
    call('HDEL', Queue.key(queue, 'watches'), workflow)
  end

  call('HSET', lost, 'workflow', newest)
  call('ZREM', watched, unpack(names))
  return false
end

-- The marks of workflows are listed among the groups. Some outlast a purge, but none their queue.
local function delete_purged_groups(queue)
  local groups = Queue.key(queue, 'groups')
  local is_deleted = #queue.streams == 0
  if is_deleted and not drop_watches(queue) then return false end

  local purged = call('ZRANGE', groups, '-inf', is_deleted and '+inf' or queue.state.purges - 1, 'BYSCORE', 'LIMIT', 0, STEP)
  for _, key in ipairs(purged) do Note.drop_purged(queue, key) end
  return #purged < STEP
end

-- `positions` has the last member that was checked in each index. Returns whether all were checked.
local function check_rows(queue, positions)
  local budget = STEP
  for _, index in ipairs(Index.all(queue)) do
    local after = '(' .. (positions[index.name] or '')
    for _, member in ipairs(index.lasts and {} or call('ZRANGE', index.key, after, '+', 'BYLEX', 'LIMIT', 0, budget)) do
      Index.find(queue, index, member)
      positions[index.name] = member
      budget = budget - 1
    end
    if budget == 0 then return false end
  end
  return true
end

-- Lets the keys of a deleted queue expire with its last result.
local function retire(queue)
  call('DEL', Queue.key(queue, 'wakeups'), Queue.key(queue, 'cancellations'))
  unlink(Queue.key(queue, 'drops'))
  unlink(Queue.key(queue, 'drop-times'))
  expire(Queue.key(queue, 'endings'), 1000) -- Its readers have yet to see the last signals.

  local longest = 0
  for _, index in ipairs(Index.all(queue)) do
    if not index.lasts then return end
    longest = math.max(longest, index.lasts)
  end

  Queue.set(queue, 'is_deleted', true)
  expire(Queue.key(queue, 'table'), longest)
  expire(Queue.key(queue, 'indexes'), longest)
  queue.has_changed = longest > 0
end

return run(function(queue)
  if queue.is_new then return nil end

  local ends_move = request.rewinds and queue.state.moving_until
  if ends_move then Queue.set(queue, 'moving_until', now + MOVE_MS) end
  if not Feed.catch_up(queue, {}) or not delete_purged_groups(queue) then return AGAIN end

  local positions = ARGV[2] and cmsgpack.unpack(ARGV[2]) or {}
  if not check_rows(queue, positions) or not Index.prune(queue) then return cmsgpack.pack(positions) end

  if ends_move then Queue.set(queue, 'moving_until', nil) end
  if not Queue.has_group(queue) then Place.drop_limits(queue) end
  if request.rewinds and queue.state.limited then Place.rebuild(queue) end

  for _, stream in ipairs(request.rewinds and queue.streams or {}) do Queue.set_cursor(queue, stream, nil) end
  if #queue.streams == 0 then retire(queue) end
end)
