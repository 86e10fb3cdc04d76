-- Ends jobs whose messages no worker has. Only the script that withdraws includes this file.
--
-- A message that nobody else needs is deleted. Any other is acknowledged for the owner, which must first read ahead to
-- it. Either way, no worker of any release meets it again.

local Withdrawal = {}

local function partition_of(queue, stream)
  for number, each in ipairs(queue.streams) do
    if each == stream then return number end
  end
end

-- Returns the groups of a stream as they were when the script first asked.
local function groups_of(queue, stream)
  queue.groups_by_stream = queue.groups_by_stream or {}
  queue.groups_by_stream[stream] = queue.groups_by_stream[stream] or call('XINFO', 'GROUPS', stream)
  return queue.groups_by_stream[stream]
end

local function other_groups(queue, stream)
  local others = {}
  for _, group in ipairs(groups_of(queue, stream)) do
    if group[2] ~= queue.state.group then others[#others + 1] = group end
  end
  return others
end

-- Returns whether the queue has other groups, or keeps its messages for later ones.
local function has_other_readers(queue)
  for _, stream in ipairs(queue.streams) do
    if not Queue.deletes_consumed(queue) or #other_groups(queue, stream) > 0 then return true end
  end
  return false
end

local function is_unread(queue, stream, id)
  for _, group in ipairs(groups_of(queue, stream)) do
    if group[2] == queue.state.group then return is_before(group[8], id) end
  end
  return true
end

-- Returns whether the owner has yet to read an entry that must stay in its stream.
local function must_be_read(queue, stream, id)
  local is_ahead = partition_of(queue, stream) and is_unread(queue, stream, id) and Stream.fields(stream, id)
  if not is_ahead then return false end

  return not Queue.deletes_consumed(queue) or Stream.is_needed(stream, other_groups(queue, stream), id)
end

-- Has the owner read a step towards an entry. Before its first worker, that creates its group.
local function read_towards(queue, stream, id)
  for _, each in ipairs(queue.streams) do
    if not Stream.delivered(each, queue.state.group) then call('XGROUP', 'CREATE', each, queue.state.group, '0') end
  end

  request.group, request.consumer = queue.state.group, ready_list(DEFAULT_PRIORITY, 'new')
  Queue.sort_until(queue, stream, id)
  Ready.sort(queue, Ready.survey(stream, partition_of(queue, stream)))
  queue.wakes_workers = true
end

-- Takes a step that must come before the withdrawals. Returns true if there was none left to take.
function Withdrawal.prepare(queue, changes)
  if not Feed.catch_up(queue, {}) then return false end
  if Queue.is_shared(queue) or not has_other_readers(queue) then return true end

  for at = #changes, 1, -1 do
    local row = Job.load(queue, changes[at].withdrawal.job_id).row
    if row and must_be_read(queue, row.stream, row.entry) then
      read_towards(queue, row.stream, row.entry)
      return false
    end
  end
  return true
end

-- Returns whether the message of a job is in the queue itself, and no worker has it.
local function is_within_reach(queue, job, withdrawal)
  local row = job.row
  if Queue.is_shared(queue) or Job.state(row) == 'running' then return false end
  if row.held then return Message.delayed(queue, row) ~= nil end
  if not row.entry or not partition_of(queue, row.stream) then return false end
  if is_unread(queue, row.stream, row.entry) then return true end

  local holder, _, idle = Stream.holder(row.stream, queue.state.group, row.entry)
  if not holder or is_parking(holder) then return true end

  -- After an outage, a lease looks lapsed although its job runs on. Only a cancellation may end that job.
  local lease = tonumber(string.match(holder, '^oms%-(%d+)%-'))
  return withdrawal.state == 'cancelled' and lease ~= nil and idle >= lease
end

-- Returns the answer for a job that cannot be withdrawn, having marked it if it is cancelled. Returns nil otherwise.
function Withdrawal.refusal(queue, withdrawal)
  local job = Job.find(queue, withdrawal.job_id)
  local row = job.row
  local is_over = not row or job.expires or (ENDED[row.state] and row.state ~= 'cancelled')
  if is_over then return {'over'} end

  withdrawal.job = job
  if is_within_reach(queue, job, withdrawal) then return nil end

  if withdrawal.state == 'cancelled' then cancel(queue, job) end
  return {row.held == 'step' and 'pending' or 'deliverable'}
end

local function take_delayed(queue, row)
  local flat, partition = Message.delayed(queue, row)
  local stream = queue.streams[partition % #queue.streams + 1]
  if #other_groups(queue, stream) == 0 then return Message.drop_delayed(queue, row.timer) end

  flat[#flat + 1] = WITHDRAWN_FOR
  flat[#flat + 1] = queue.state.owner
  call('HSET', Queue.key(queue, 'delayed'), row.timer, cmsgpack.pack(partition, flat))
end

local function take_entry(queue, job)
  local stream, id, group = job.row.stream, job.row.entry, queue.state.group
  local message = Message.read(queue, Stream.fields(stream, id))
  if call('HEXISTS', job.key, 'call') == 0 then Job.keep_call(job, message) end

  if is_unread(queue, stream, id) then return call('XDEL', stream, id) end

  local number, lane = partition_of(queue, stream), Limit.lane_of(queue, message)
  if lane then Lane.remove(queue, lane, message.priority, number, id) end
  Place.free(queue, number, id)
  call('ZREM', Stream.retry_set(stream, group), id)
  call('XACK', stream, group, id)

  if not Stream.is_needed(stream, groups_of(queue, stream), id) and Queue.deletes_consumed(queue) then
    call('XDEL', stream, id)
  end
end

-- Ends a job for which `Withdrawal.refusal` has returned nil.
function Withdrawal.apply(queue, withdrawal)
  local job = withdrawal.job
  if job.row.held then take_delayed(queue, job.row) else take_entry(queue, job) end
  if job.row.started then Queue.signal(queue, 'cancellations', job.id) end

  Job.release_lock(queue, job.id)
  Record.withdraw(job, withdrawal.state, withdrawal.error, withdrawal.keep_ms)
  Job.save(queue, job)
end
