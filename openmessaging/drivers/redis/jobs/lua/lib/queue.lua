-- The queues of a request, and `run`, which loads their state before a script's work and stores it afterwards.
--
-- A queue has the fields of `_Description` in layout.py. Its `state` is a small table that outlives the script.

local AGAIN = {} -- the result of a script that has done one bounded step, and must be called again
local SIGNAL_MS = 60000

local Queue = {}
local queues = request.queues
local hash_tag = string.match(request.prefix, '{.*}')
local unsent_copies = {} -- the records that the client must copy to queues in other slots

function Queue.key(queue, kind)
  return request.prefix .. 'job-' .. kind .. '/' .. queue.native
end

function Queue.item_key(queue, kind, item)
  -- A cluster hashes a key's first tag, but Redis Enterprise its last. So an item's braces are followed by the tag again.
  if hash_tag and string.find(item, '[{}]') then item = item .. hash_tag end
  return request.prefix .. 'job-' .. kind .. '/' .. queue.native .. '/' .. item
end

function Queue.set(queue, name, value)
  queue.state[name] = value
  queue.has_changed = true
end

function Queue.set_cursor(queue, stream, id)
  queue.state.cursors[stream] = id
  queue.has_changed = true
end

-- Has claims read a stream ahead, at least up to an id. See ready.lua.
function Queue.sort_until(queue, stream, id)
  local marker = 'sort-until:' .. stream
  if is_before(queue.state[marker] or '0-0', id) then Queue.set(queue, marker, id) end
end

-- Returns whether the queue's owner exists as a consumer group.
function Queue.has_group(queue)
  return queue.streams[1] ~= nil and Stream.delivered(queue.streams[1], queue.state.group) ~= nil
end

function Queue.deletes_consumed(queue)
  queue.settings = queue.settings or to_object(call('HGET', queue.config, queue.name))
  return queue.settings.retention == 'consumed'
end

function Queue.is_limited(queue, task)
  return queue.state.limited ~= nil and queue.state.limited[task] == true
end

-- Returns the streams beside the queue that its owner's rows depend on. See `Feed` in layout.py.
function Queue.feeds(queue)
  queue.feeds = queue.feeds or cjson.decode(call('HGET', Queue.key(queue, 'table'), 'feeds') or '[]')
  return queue.feeds
end

function Queue.feed(queue, kind)
  for _, feed in ipairs(Queue.feeds(queue)) do
    if feed.kind == kind then return feed end
  end
end

-- Returns whether clients that emulate use the queue too. Only our client can tell that for other slots.
function Queue.is_shared(queue)
  if queue.is_shared == nil then
    local signs = queue.state.signs
    local found = signs and not queue.is_spread and redis.pcall('EXISTS', unpack(signs))
    queue.is_shared = type(found) == 'number' and found > 0
  end
  return queue.is_shared
end

-- Wakes the clients that block on one of the queue's streams of signals.
function Queue.signal(queue, kind, job_id)
  local key = Queue.key(queue, kind)
  call('XADD', key, 'MINID', '~', now - SIGNAL_MS, '*', 'key', job_id or '')
  expire(key, SIGNAL_MS)
end

-- Undoes the expiry that the keys of a deleted queue were given.
function Queue.revive(queue)
  if not queue.state.is_deleted then return end

  call('PERSIST', Queue.key(queue, 'table'))
  call('PERSIST', Queue.key(queue, 'indexes'))
  Queue.set(queue, 'is_deleted', nil)
end

-- A stream that was deleted to make way for Celery must not come back. The account may lack the right to ask.
local function is_celery_queue(key)
  local binding = key .. string.char(6, 22, 6, 22) .. key
  return call('TYPE', key).ok ~= 'stream' and redis.pcall('SISMEMBER', '_kombu.binding.' .. key, binding) == 1
end

-- Returns false if the client's description of the queue is out of date.
local function open_queue(queue)
  local partitions = tonumber(call('HGET', queue.registry, queue.name)) or call('EXISTS', queue.native)
  if partitions ~= #queue.streams then return false end
  if request.has_messages and partitions == 1 and is_celery_queue(queue.native) then return false end

  local packed = call('HGET', Queue.key(queue, 'table'), 'state')
  queue.state = packed and cmsgpack.unpack(packed) or {cursors = {}, purges = 0}
  queue.is_new = not packed
  queue.grown_indexes = {}

  if partitions > 0 then Queue.revive(queue) end
  return true
end

-- Runs `main` with the first queue. Replies with a status, its result, the names of new tables, and unsent copies.
local function run(main)
  for _, queue in ipairs(queues) do
    if not open_queue(queue) then return {'stale', false, {}, {}} end
  end

  local result = main(queues[1])

  local created = {}
  for _, queue in ipairs(queues) do
    if queue.wakes_workers then Queue.signal(queue, 'wakeups') end

    if queue.has_changed or (queue.is_new and next(queue.grown_indexes)) then
      call('HSET', Queue.key(queue, 'table'), 'state', cmsgpack.pack(queue.state))
      if queue.is_new then created[#created + 1] = queue.name end
    end
  end
  return {result == AGAIN and 'again' or 'done', result or false, created, unsent_copies}
end
