-- Appends the delayed jobs that are due to their queue, for a worker that does not run claim.lua.

return run(function(queue)
  Message.release_due(queue)
  if now >= (queue.state.next_due or math.huge) then return AGAIN end
end)
