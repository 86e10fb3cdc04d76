-- Ends the leases of workers that have gone silent.
--
-- A worker is the consumer `oms-MS-job-TOKEN`, where MS is its whole lease. After the first part of that, its entry
-- goes to `oms-MS-grace-TOKEN` for the rest. Other consumers have leases of one part.

local WATCH_OTHERS_MS = 500 -- Consumers that are no workers of ours give no signal when they release an entry.

local Lease = {}

-- Returns the ms for which a consumer may hold an entry, and the consumer that gets it then, if any.
local function terms_of(holder)
  local length = tonumber(string.match(holder, '^oms%-(%d+)%-')) or request.lease_ms
  local token = string.match(holder, '^oms%-%d+%-job%-(%x+)$')
  if not token then return length end

  local grace = math.ceil(length * request.grace_share)
  return length - grace, 'oms-' .. grace .. '-grace-' .. token
end

-- Ends a consumer's leases that are over. Returns the ms until the next of its leases may be.
local function expire_holder(queue, partition, holder, count)
  local stream = partition.stream
  local length, successor = terms_of(holder)
  local soonest = is_worker(holder) and length or WATCH_OTHERS_MS

  local least_idle = 0
  if count > STEP then least_idle, soonest = length, math.min(soonest, WATCH_OTHERS_MS) end

  for _, pending in ipairs(call('XPENDING', stream, request.group, 'IDLE', least_idle, '-', '+', STEP, holder)) do
    local id, idle, deliveries = pending[1], pending[3], pending[4]
    if idle < length then
      soonest = math.min(soonest, length - idle)
    elseif successor then
      local was_trimmed = not Stream.hand_over(stream, request.group, id, successor, deliveries)
      if was_trimmed then Place.free(queue, partition.number, id) end
      soonest = math.min(soonest, (terms_of(successor)))
    else
      Place.free(queue, partition.number, id)
      Ready.add_retry(queue, partition, id, deliveries)
    end
  end
  return soonest
end

local function check_within(queue, ms)
  if now + ms < (queue.state.check_leases or math.huge) then Queue.set(queue, 'check_leases', now + ms) end
end

-- Ends the leases that are over. Returns the time of the next check, or nil if there are no leases.
function Lease.expire(queue, partitions)
  local is_due = now >= (queue.state.check_leases or 0)
  if is_due and queue.state.check_leases then Queue.set(queue, 'check_leases', nil) end

  local has_leases = false
  for _, partition in ipairs(partitions) do
    for holder, count in pairs(partition.holders) do
      has_leases = true
      if is_due then
        check_within(queue, expire_holder(queue, partition, holder, count))
      elseif not is_worker(holder) then
        check_within(queue, WATCH_OTHERS_MS)
      end
    end
  end
  return has_leases and queue.state.check_leases or nil
end

-- Takes note that the worker has got new leases. Returns the time of the next check.
function Lease.begin(queue)
  check_within(queue, (terms_of(request.consumer)))
  return queue.state.check_leases
end

local function give_back(queue, partition, id, deliveries)
  local message = Ready.message(queue, partition, id)
  Place.free(queue, partition.number, id, true)
  Ready.add(queue, partition, id, message, math.max(deliveries - 1, 0), ready_list(RELEASED, 'retry'))
  queue.wakes_workers = true

  local job_id = message.job_id
  local row = job_id and Job.load(queue, job_id).row
  if not row then return end

  local report = cjson.encode({state = 'waiting', lasts = 0, attempt = row.attempt, redrives = row.redrives})
  local flat = {'body', '', 'key', job_id, 'job', report}
  Record.apply(queue, to_map(flat), now)
  Feed.copy(queue, 'record', flat)
end

-- Gives back what the worker holds without knowing it, because the answer to a claim was lost.
function Lease.give_back_unknown(queue, partition, known)
  local _, in_grace = terms_of(request.consumer)
  for _, holder in ipairs({request.consumer, in_grace}) do
    local count = partition.holders[holder] or 0
    for _, pending in ipairs(call('XPENDING', partition.stream, request.group, '-', '+', count, holder)) do
      local is_known = known[(partition.number - 1) .. ' ' .. pending[1]]
      if not is_known then give_back(queue, partition, pending[1], pending[4]) end
    end
  end
end
