-- Reads the limits of spec/job-limits.md, and counts the starts of each lane.
--
-- A lane is named by its task, a tab, and its key if it has one. `state.limited` is the set of the limited tasks, and
-- nil in a queue without limits.

local MAX_KEY_LENGTH = 128
local COUNTERS_PER_PERIOD = 32

local Limit = {}

-- Returns each `TaskLimit` by the name of its task. A field that is 0 or false is missing.
function Limit.all(queue)
  queue.limits = queue.limits or to_object(call('HGET', Queue.key(queue, 'table'), 'limits'))
  return queue.limits
end

function Limit.store(queue, limits)
  local tasks = {}
  for task in pairs(limits) do tasks[task] = true end

  queue.limits = limits
  Queue.set(queue, 'limited', next(tasks) and tasks)
  call('HSET', Queue.key(queue, 'table'), 'limits', cjson.encode(limits))
end

function Limit.of_lane(queue, lane)
  return Limit.all(queue)[string.match(lane, '^(.*)\t')]
end

local function is_key(text)
  if not text or #text > 4 * MAX_KEY_LENGTH or string.find(text, '[%z\1-\31\127]') then return false end

  local _, characters = string.gsub(text, '[^\128-\191]', '') -- These bytes continue a character of UTF-8.
  return characters >= 1 and characters <= MAX_KEY_LENGTH
end

-- Returns the lane of anything that has a `task` and a `key`, such as a message, or nil if it belongs to none.
function Limit.lane_of(queue, job)
  if not Queue.is_limited(queue, job.task) then return nil end
  if not Limit.all(queue)[job.task].by_key then return job.task .. '\t' end
  return is_key(job.key) and job.task .. '\t' .. job.key or nil
end

-- The starts of a lane are a list of counters, the oldest first, in a key that expires with the last one. A counter has
-- the time of its `latest` start rather than that of its end, so that it stays valid when the period changes.
local Starts = {}

-- Returns the time from which a start no longer counts.
local function end_of_start(limit, started)
  return started + limit.period_ms
end

-- The starts of one bucket share a counter.
local function bucket_of(limit, started)
  local width = math.max(math.floor(limit.period_ms / COUNTERS_PER_PERIOD), 1)
  return math.floor(started / width)
end

local function has_rate(limit)
  return limit.starts ~= nil and limit.period_ms ~= nil
end

local function load_counters(queue, lane, limit)
  local packed = call('HGET', Queue.item_key(queue, 'starts', lane), queue.state.limits_epoch)
  local counters = {}
  for _, counter in ipairs(packed and cmsgpack.unpack(packed) or {}) do
    if end_of_start(limit, counter.latest) > now then counters[#counters + 1] = counter end
  end
  return counters
end

local function save_counters(queue, lane, limit, counters)
  local key = Queue.item_key(queue, 'starts', lane)
  if #counters == 0 then return call('DEL', key) end

  call('HSET', key, queue.state.limits_epoch, cmsgpack.pack(counters))
  expire(key, end_of_start(limit, counters[#counters].latest) - now)
end

-- Returns the time from which a lane's rate allows another start, or nil if it does now.
function Starts.next_time(queue, lane)
  local limit = Limit.of_lane(queue, lane)
  if not has_rate(limit) then return nil end

  local counters = load_counters(queue, lane, limit)
  local left = limit.starts
  for at = #counters, 1, -1 do
    left = left - counters[at].count
    if left <= 0 then return end_of_start(limit, counters[at].latest) end
  end
end

-- Counts a start and returns its time, or nil if the lane has no rate.
function Starts.add(queue, lane)
  local limit = Limit.of_lane(queue, lane)
  if not has_rate(limit) then return nil end

  local counters = load_counters(queue, lane, limit)
  local newest = counters[#counters]
  if newest and bucket_of(limit, newest.latest) >= bucket_of(limit, now) then
    newest.latest = math.max(newest.latest, now)
    newest.count = newest.count + 1
  else
    counters[#counters + 1] = {latest = now, count = 1}
  end

  save_counters(queue, lane, limit, counters)
  return now
end

function Starts.take_back(queue, lane, started)
  local limit = Limit.of_lane(queue, lane)
  if not has_rate(limit) or end_of_start(limit, started) <= now then return end

  local counters = load_counters(queue, lane, limit)
  for at, counter in ipairs(counters) do
    if counter.latest >= started then
      counter.count = counter.count - 1
      if counter.count == 0 then table.remove(counters, at) end
      return save_counters(queue, lane, limit, counters)
    end
  end
end
