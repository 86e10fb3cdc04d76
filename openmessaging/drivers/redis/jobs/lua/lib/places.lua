-- Counts the running jobs of each lane.
--
-- In a queue with limits, the hash `places` has a field for each entry that a worker holds, also if it is in no lane.
-- Only a claim gives a worker an entry, but any client can take one away. So the places are right exactly if there are
-- as many as the workers have entries, and each claim checks that.

local Place = {}

local function place_name(partition_number, id)
  return partition_number .. ' ' .. id
end

local function place_for(queue, message)
  return {task = message.task, key = message.key, lane = Limit.lane_of(queue, message)}
end

local function count_running(queue, lane, change)
  local running = Queue.key(queue, 'running')
  if call('HINCRBY', running, lane, change) <= 0 then call('HDEL', running, lane) end
end

local function occupy(queue, name, place)
  -- A group that another program has moved back delivers its leased entries again.
  local is_new = call('HSET', Queue.key(queue, 'places'), name, cmsgpack.pack(place)) == 1
  if is_new and place.lane then count_running(queue, place.lane, 1) end
end

local function vacate(queue, name, is_skipped)
  local places = Queue.key(queue, 'places')
  local packed = call('HGET', places, name)
  if not packed then return end

  call('HDEL', places, name)
  local place = cmsgpack.unpack(packed)
  if not place.lane then return end

  count_running(queue, place.lane, -1)
  if is_skipped and place.started then Starts.take_back(queue, place.lane, place.started) end
  if Lane.refresh(queue, place.lane) then queue.wakes_workers = true end
end

-- Takes note that a worker has claimed an entry, and counts its start.
function Place.take(queue, partition_number, id, message)
  if not queue.state.limited then return end

  local place = place_for(queue, message)
  place.started = place.lane and Starts.add(queue, place.lane)
  occupy(queue, place_name(partition_number, id), place)
end

-- Takes note that an entry's lease ends. If its job was skipped, its start no longer counts.
function Place.free(queue, partition_number, id, is_skipped)
  if queue.state.limited then vacate(queue, place_name(partition_number, id), is_skipped) end
end

-- Returns the consumers that are workers, and the number of all their entries.
local function workers_of(queue)
  local workers, total = {}, 0
  for number, stream in ipairs(queue.streams) do
    for _, consumer in ipairs(redis.pcall('XPENDING', stream, queue.state.group)[4] or {}) do
      if is_worker(consumer[1]) then
        workers[#workers + 1] = {name = consumer[1], count = consumer[2], stream = stream, partition = number}
        total = total + consumer[2]
      end
    end
  end
  return workers, total
end

-- Returns the stream and the id of each entry that workers hold, by the name of its place.
local function entries_of(queue, workers)
  local entries = {}
  for _, worker in ipairs(workers) do
    for _, pending in ipairs(call('XPENDING', worker.stream, queue.state.group, '-', '+', worker.count, worker.name)) do
      entries[place_name(worker.partition, pending[1])] = {stream = worker.stream, id = pending[1]}
    end
  end
  return entries
end

-- Frees the places whose leases were ended by a transaction, a seek or another client.
function Place.reconcile(queue)
  if not queue.state.limited then return end

  local places = Queue.key(queue, 'places')
  local workers, total = workers_of(queue)
  if call('HLEN', places) == total then return end

  local held = entries_of(queue, workers)
  for _, name in ipairs(call('HKEYS', places)) do
    if not held[name] then vacate(queue, name) end
  end
end

-- Counts all places anew and has the lanes built again, after a change of the limits, a purge or a seek.
function Place.rebuild(queue)
  Lane.forget_all(queue)

  local earlier = to_map(call('HGETALL', Queue.key(queue, 'places')))
  call('DEL', Queue.key(queue, 'places'), Queue.key(queue, 'running'))
  if not queue.state.limited then return end

  for name, entry in pairs(entries_of(queue, (workers_of(queue)))) do
    local known = earlier[name] and cmsgpack.unpack(earlier[name])
    local place = place_for(queue, known or Message.read(queue, Stream.fields(entry.stream, entry.id) or {}))
    if known and known.lane == place.lane then place.started = known.started end
    occupy(queue, name, place)
  end
end

-- Removes the limits of a group that is gone. Its starts no longer count, since they belong to its epoch.
function Place.drop_limits(queue)
  if not queue.state.limits_epoch then return end

  Limit.store(queue, {})
  Queue.set(queue, 'limits_epoch', nil)
  Place.rebuild(queue)
end
