-- Makes a group the owner of a queue's rows. Returns nil if they belong to another.

return run(function(queue)
  local state = queue.state
  if state.owner and state.owner ~= request.owner then
    if Queue.has_group(queue) or not request.is_worker then return nil end

    Place.drop_limits(queue)
    Queue.set(queue, 'cursors', {})
    Queue.set(queue, 'is_adopted', nil)
  end

  Queue.revive(queue)
  Queue.set(queue, 'owner', request.owner)
  Queue.set(queue, 'group', request.group)
  Queue.set(queue, 'signs', request.signs)
  call('HSET', Queue.key(queue, 'table'), 'feeds', cjson.encode(request.feeds))
  return 1
end)
