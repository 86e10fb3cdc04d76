-- Makes a queue's workers claim, so that they see what has happened to their group.

return run(function(queue)
  queue.wakes_workers = true
end)
