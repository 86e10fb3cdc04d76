# One consumer that drains about a million messages while nothing is sent. Slow systems take minutes: see --time-scale.
name: consume 100 B
messageSize: 100
subscriptionsPerTopic: 1
consumerPerSubscription: 1
producerRate: 10000000
consumerBacklogSizeGB: 0.1
drainProducerRate: 0
warmupDurationMinutes: 0
testDurationMinutes: 0.04
