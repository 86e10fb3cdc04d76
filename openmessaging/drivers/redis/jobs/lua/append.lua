-- Appends one job to the stream KEYS[1], and leaves its row to the next script. Returns 0 if there is no such stream.
--
-- ARGV: a ticket and the call's number, as in write.lua; then the entry's fields.

local ticket, number = ARGV[1], ARGV[2]

local is_repeated = tonumber(redis.call('HGET', ticket, 'number') or 0) >= tonumber(number)
if not is_repeated then
  if not redis.call('XADD', KEYS[1], 'NOMKSTREAM', '*', unpack(ARGV, 3)) then return 0 end
  redis.call('HSET', ticket, 'number', number)
end
return redis.call('EXPIRE', ticket, 600)
