-- Returns the key of a group if the entry `name` was the first to complete it. A script would be slow to read it.
--
-- Without a plan, returns a list with the body of that entry, if it is there. Otherwise returns nil.

return run(function(queue)
  if Queue.is_shared(queue) and not Feed.catch_up(queue) then return AGAIN end

  local key, name = Queue.item_key(queue, 'group', request.group_id), request.name
  local members, ended, latest = unpack(call('HMGET', key, 'members', 'ended', 'latest'))
  if not members then
    local body = call('HGET', key, 'body:' .. name)
    return body and {body} or {}
  end
  if ended ~= members or latest ~= name then return nil end
  return key
end)
