-- Reads a feed for a table in another slot. Returns its next entries, and an id below which all are settled or gone.

local stream, group = request.feed.stream, request.feed.group

local function floor()
  local delivered = Stream.delivered(stream, group)
  local lowest_pending = delivered and call('XPENDING', stream, group)[2]
  local first = call('XRANGE', stream, lowest_pending or '(' .. (delivered or '0-0'), '+', 'COUNT', 1)[1]
  if first then return first[1] end

  local ms, sequence = split_id(request.after)
  return ms .. '-' .. (sequence + 1)
end

return {Stream.read(stream, group, request.after), request.feed.kind == 'letter' and floor()}
