-- Returns the fields of a dead letter, the consumer that has it, and whether that one's lease holds. Nil if it is gone.

local stream, group, id = request.feed.stream, request.feed.group, request.entry

local fields = Stream.unsettled(stream, group, id)
if not fields then return nil end

local pending = redis.pcall('XPENDING', stream, group, id, id, 1)[1]
if not pending then return {fields, false, 0} end

local holder, idle = pending[2], pending[3]
local lease = tonumber(string.match(holder, '^oms%-(%d+)%-')) or 0
return {fields, holder, idle < lease and 1 or 0}
