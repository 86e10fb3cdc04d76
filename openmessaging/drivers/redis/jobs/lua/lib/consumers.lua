-- Names the consumers that hold due entries, and tells them from workers. See ready.lua and leases.lua.
--
-- Their names say that their lease is 0 ms, so consumers that know nothing of them take those entries too.

local IN_LANES = 'oms-0-ready-lanes'
local RELEASED = MAX_PRIORITY + 1 -- the priority of the jobs in no lane that were given back

local function ready_list(priority, kind)
  return 'oms-0-ready-' .. priority .. '-' .. kind
end

-- Returns nil for a consumer that is no ready list.
local function priority_of_list(consumer)
  return tonumber(string.match(consumer, '^oms%-0%-ready%-(%d+)'))
end

-- Returns whether a consumer only keeps entries until a worker takes them.
local function is_parking(consumer)
  return consumer == WAITING or consumer == IN_LANES or priority_of_list(consumer) ~= nil
end

local function is_worker(consumer)
  local kind = string.match(consumer, '^oms%-%d+%-(%a+)%-%x+$')
  return kind == 'job' or kind == 'grace'
end
