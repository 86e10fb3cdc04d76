# One consumer that drains about 400,000 messages while nothing is sent. Slow systems take minutes: see --time-scale.
name: consume 1 KiB
messageSize: 1024
subscriptionsPerTopic: 1
consumerPerSubscription: 1
producerRate: 10000000
consumerBacklogSizeGB: 0.4
drainProducerRate: 0
warmupDurationMinutes: 0
testDurationMinutes: 0.04
