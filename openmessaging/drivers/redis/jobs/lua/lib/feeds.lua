-- Keeps the rows up to date with what other clients append to streams, and copies our own changes for those clients.

local COPY = 'job.copy'
local RANKS = {note = 1, side = 2, message = 3, cancellation = 4, record = 5, letter = 6} -- their order within one ms

local Feed = {}

local function apply_cancellation(queue, fields, at)
  local job = fields.key and fields.body ~= '' and Job.load(queue, fields.key)
  if job and job.row and not ENDED[job.row.state] then Record.cancel(queue, job, at) end
end

local function apply_entry(queue, feed, id, flat, at)
  if feed.kind == 'message' then
    return Message.index(queue, Message.read(queue, flat, feed.partition, id), feed.stream, id, at)
  elseif feed.kind == 'side' then
    return Message.index_aside(queue, Message.read(queue, flat), feed, id, at)
  elseif feed.kind == 'letter' then
    return Record.apply_letter(queue, Message.read(queue, flat), id, at)
  end

  -- All clients must see a group's entries in one order. Across slots, only their stream can give that.
  local fields = to_map(flat)
  local keeps_order = queue.is_spread and feed.kind == 'note' and string.find(fields.key or '', '^group:')
  if fields[COPY] and not keeps_order then return end

  if feed.kind == 'note' then
    Note.apply(queue, fields, at)
  elseif feed.kind == 'record' then
    Record.apply(queue, fields, at, true)
  else
    apply_cancellation(queue, fields, at)
  end
end

local function is_earlier(one, other)
  if one.ms ~= other.ms then return one.ms < other.ms end
  if one.feed.kind ~= other.feed.kind then return RANKS[one.feed.kind] < RANKS[other.feed.kind] end
  return one.sequence < other.sequence
end

-- Applies a bounded number of new entries in the order of their times, and returns whether those were all.
--
-- `fetched` has the entries of feeds in other slots, by stream. Dead letters are read if it is given.
function Feed.catch_up(queue, fetched)
  local feeds = {}
  for partition, stream in ipairs(queue.streams) do
    feeds[partition] = {kind = 'message', stream = stream, group = queue.state.group, partition = partition}
  end
  for _, feed in ipairs((fetched or Queue.is_shared(queue)) and Queue.feeds(queue) or {}) do
    if feed.kind == 'letter' or Queue.is_shared(queue) then feeds[#feeds + 1] = feed end
  end

  local events = {}
  for _, feed in ipairs(feeds) do
    local cursor = queue.state.cursors[feed.stream] or '0-0'
    local is_elsewhere = queue.is_spread and feed.kind ~= 'message'
    local entries = is_elsewhere and (fetched and fetched[feed.stream] or {})
      or Stream.read(feed.stream, feed.group, cursor)

    for at, entry in ipairs(entries) do
      local ms, sequence = split_id(entry[1])
      local is_new = not is_elsewhere or is_before(cursor, entry[1])
      events[#events + 1] =
        {feed = feed, entry = entry, ms = ms, sequence = sequence, is_new = is_new, ends_step = at == STEP}
    end
  end
  if #feeds > 1 then table.sort(events, is_earlier) end

  for _, event in ipairs(events) do
    local id, flat = event.entry[1], event.entry[2]
    if event.is_new then
      if #flat > 0 then apply_entry(queue, event.feed, id, flat, math.min(event.ms, now)) end
      Queue.set_cursor(queue, event.feed.stream, id)
    end
    if event.ends_step then return false end
  end

  queue.has_caught_up = true
  return true
end

-- Deletes the earlier entry with the same key, and old tombstones, as the driver's `PUT` does.
local function compact(feed, fields, id, tombstone_age)
  local newest = request.prefix .. 'newest/' .. feed.stream
  local tombstones = request.prefix .. 'tombstones/' .. feed.stream
  local key = '0 ' .. fields.key

  call('XDEL', feed.stream, call('HGET', newest, key) or '0-1')
  call('HSET', newest, key, id)
  if fields.body == '' then call('ZADD', tombstones, now, key) else call('ZREM', tombstones, key) end

  for _, old in ipairs(call('ZRANGE', tombstones, '-inf', now - tombstone_age - 1, 'BYSCORE', 'LIMIT', 0, 2)) do
    call('XDEL', feed.stream, call('HGET', newest, old) or '0-1')
    call('HDEL', newest, old)
    call('ZREM', tombstones, old)
  end
end

-- Appends an entry to a feed in this slot, under its queue's settings. Returns its id, or nil if there is no queue.
function Feed.append(feed, flat)
  local stored = call('HMGET', feed.config, feed.queue, feed.queue .. '/options')
  if not stored[1] and call('EXISTS', feed.stream) == 0 then return nil end

  local id = call('XADD', feed.stream, '*', unpack(flat))
  local age, options = tonumber(to_object(stored[1]).retention_age), to_object(stored[2])
  if age then call('XTRIM', feed.stream, 'MINID', '~', math.max(now - math.floor(age * 1000), 0)) end
  if options.maxlen then call('XTRIM', feed.stream, 'MAXLEN', options.maxlen) end

  local fields = to_map(flat)
  if options.compact and fields.key then
    compact(feed, fields, id, options.tombstone_age and options.tombstone_age * 1000 or DAY)
  end
  return id
end

-- Copies a note, a record or a cancellation for the clients that emulate, if there are any.
function Feed.copy(queue, kind, flat)
  if not Queue.is_shared(queue) then return end

  flat[#flat + 1] = COPY
  flat[#flat + 1] = '1'
  if queue.is_spread then
    unsent_copies[#unsent_copies + 1] = {queue.name, kind, flat}
    return
  end

  local feed = Queue.feed(queue, kind)
  local id = Feed.append(feed, flat)
  if id and queue.has_caught_up then Queue.set_cursor(queue, feed.stream, id) end
end

-- Copies a change that no worker has written a record for.
function Feed.copy_row(queue, job, report, body)
  if not Queue.is_shared(queue) then return end

  local row = job.row
  report.attempt, report.redrives = report.attempt or row.attempt, row.redrives
  report.task, report.enqueued_ms = row.task, row.enqueued
  Feed.copy(queue, 'record', {'body', body or '', 'key', job.id, 'job', cjson.encode(report)})
end
