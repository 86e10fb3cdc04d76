-- Ends a client's blocking read, by adding an entry to the stream KEYS[1] that only this client follows.

redis.call('XADD', KEYS[1], 'MAXLEN', 1, '*', 'key', '')
return redis.call('EXPIRE', KEYS[1], 60)
