-- Returns the order, name and body of each entry of a group, if the entry `name` was the first to complete it.
--
-- Without a plan, returns that entry alone, if it is there. Otherwise returns nil.

return run(function(queue)
  if Queue.is_shared(queue) and not Feed.catch_up(queue) then return AGAIN end

  local key, name = Queue.item_key(queue, 'group', request.group_id), request.name
  local members, ended, latest = unpack(call('HMGET', key, 'members', 'ended', 'latest'))
  if not members then
    local body = call('HGET', key, 'body:' .. name)
    return body and {{0, name, body}} or {}
  end
  if ended ~= members or latest ~= name then return nil end

  local fields, entries = to_map(call('HGETALL', key)), {}
  for field, body in pairs(fields) do
    local entry = string.match(field, '^body:(.*)')
    if entry then entries[#entries + 1] = {tonumber(fields['order:' .. entry]), entry, body} end
  end
  return entries
end)
