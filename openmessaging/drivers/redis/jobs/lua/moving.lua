-- Announces that a group is about to be moved or deleted, so that the jobs which it passes are known as dropped.
--
-- They need rows by then. And any script may meet them before sweep.lua does, which ends the announcement.

return run(function(queue)
  if request.group ~= queue.state.group then return nil end
  if not Feed.catch_up(queue) then return AGAIN end

  Queue.set(queue, 'moving_until', now + MOVE_MS)
end)
