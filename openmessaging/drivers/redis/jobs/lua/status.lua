-- Returns the JSON of `Status` in layout.py.

return run(function(queue)
  local feeds = Queue.feeds(queue)
  return cjson.encode({
    now_ms = now,
    exists = not queue.is_new,
    owner = queue.state.owner,
    is_adopted = queue.state.is_adopted,
    cursors = next(queue.state.cursors) and queue.state.cursors,
    signs = queue.state.signs,
    feeds = feeds[1] and feeds,
  })
end)
