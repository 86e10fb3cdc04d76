-- Takes entries from a side queue of the emulation, so that the client can move them to their queue.
--
-- They stay with the consumer MOVING until a later call names them as `moved`, and any client may move them till then.
-- Returns the id, fields, attempts and retry time of each; whether others hold entries; and the number of groups.

local stream, group = request.feed.stream, request.feed.group
local retries = Stream.retry_set(stream, group)
local due_times = request.prefix .. 'job-moving/' .. stream

local function pending_of(holder, least_idle, count)
  return call('XPENDING', stream, group, 'IDLE', least_idle, '-', '+', count, holder)
end

-- Takes retries, expired leases and new entries. Returns whether another consumer still has a lease.
local function take()
  local room, is_held = STEP, false
  for _, consumer in ipairs(call('XPENDING', stream, group)[4] or {}) do
    local holder = consumer[1]
    local lease = holder == WAITING and 0 or string.match(holder, '^oms%-(%d+)%-') or request.lease_ms
    is_held = is_held or holder ~= WAITING

    for _, pending in ipairs(pending_of(holder, lease, room)) do
      local id = pending[1]
      local due = call('ZSCORE', retries, id)
      if Stream.hand_over(stream, group, id, MOVING, pending[4]) and due then call('HSET', due_times, id, due) end
      call('ZREM', retries, id)
      room = room - 1
    end
  end

  local read = room > 0 and call('XREADGROUP', 'GROUP', group, MOVING, 'COUNT', room, 'STREAMS', stream, '>')
  for _, entry in ipairs(read and read[1][2] or {}) do Stream.hand_over(stream, group, entry[1], MOVING, 0) end
  return is_held or room == 0
end

if call('EXISTS', stream) == 0 then return {{}, 0, 0} end
if not Stream.delivered(stream, group) then call('XGROUP', 'CREATE', stream, group, '0') end

for _, id in ipairs(request.moved) do
  call('XACK', stream, group, id)
  call('HDEL', due_times, id)
end

local is_held = #pending_of(MOVING, 0, 1) == 0 and take()
local entries = {}
for at, pending in ipairs(pending_of(MOVING, 0, STEP)) do
  local id = pending[1]
  entries[at] = {id, Stream.fields(stream, id) or {}, pending[4], tonumber(call('HGET', due_times, id)) or 0}
end
return {entries, is_held and 1 or 0, #call('XINFO', 'GROUPS', stream)}
