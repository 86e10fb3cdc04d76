-- Applies one step of what was stored without the table. Returns nil if there is more.
--
-- `fetched` has the entries that the client has read from feeds in other slots, by stream.

return run(function(queue)
  local fetched = {}
  for stream, entries in pairs(request.fetched) do
    fetched[stream] = {}
    for at, entry in ipairs(entries) do fetched[stream][at] = {entry.id, arguments_of(entry)} end
  end

  if request.first_letter then Queue.set(queue, 'first_letter', request.first_letter) end
  if not Feed.catch_up(queue, fetched) then return nil end

  if queue.state.owner and not queue.state.is_adopted then Queue.set(queue, 'is_adopted', true) end
  return 1
end)
