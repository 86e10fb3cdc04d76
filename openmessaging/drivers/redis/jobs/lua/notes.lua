-- Returns the number of a subject's notes, and the name and offset of up to `limit` of them. See `JobStore.notes`.

local function marks_of(queue, subject)
  local workflow = string.match(subject, '^(.*)%.purged$')
  if workflow then Note.note_purges(queue, workflow) end

  local key = Queue.item_key(queue, 'marks', subject)
  if Note.was_purged(queue, key) then return {0, {}} end

  local marks = call('ZRANGE', key, '(' .. request.after, '+inf', 'BYSCORE', 'LIMIT', 0, request.limit, 'WITHSCORES')
  return {call('ZCARD', key), marks}
end

local function purged_workflows(queue)
  local total, marks = unpack(marks_of(queue, 'purged'))

  -- The note of a deletion has a key of its own, which outlasts the queue's table.
  local newest_lost = call('HGET', Queue.key(queue, 'lost'), 'workflow')
  if newest_lost then total = total + 1 end
  if newest_lost and tonumber(request.after) < 0 then
    marks = {'all.' .. newest_lost, '0', unpack(marks, 1, math.min(#marks, 2 * request.limit - 2))}
  end

  -- Each list that sweep.lua has yet to drop may add a workflow.
  return {total + call('ZCOUNT', Queue.key(queue, 'groups'), '-inf', queue.state.purges - 1), marks}
end

-- Returns some fields of a hash, and the cursor of the next ones. An account that lacks HSCAN gets all at once.
local function scan_orders(key, cursor)
  local step = redis.pcall('HSCAN', key, cursor, 'MATCH', 'order:*', 'COUNT', request.limit)
  if step.err then return call('HGETALL', key), '0' end
  return step[2], step[1]
end

local function entries_of(queue, group_id)
  local key = Queue.item_key(queue, 'group', group_id)
  local total = tonumber(call('HGET', key, 'entries')) or 0
  if request.is_total_only then return {total, {}} end

  local entries, cursor = {}, '0'
  repeat
    local fields
    fields, cursor = scan_orders(key, cursor)
    for field, order in pairs(to_map(fields)) do
      local name = string.match(field, '^order:(.*)')
      if name and #entries < 2 * request.limit then
        entries[#entries + 1] = name
        entries[#entries + 1] = order
      end
    end
  until cursor == '0' or #entries == 2 * request.limit
  return {total, entries}
end

return run(function(queue)
  if Queue.is_shared(queue) and not Feed.catch_up(queue) then return AGAIN end

  if request.kind == 'group' then return entries_of(queue, request.subject) end
  if request.subject == 'purged' then return purged_workflows(queue) end
  return marks_of(queue, request.subject)
end)
