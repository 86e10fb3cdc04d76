# A search for the highest rate at which 99 % of the messages are delivered within 50 ms.
name: highest rate of 1 KiB with p99 under 50 ms
messageSize: 1024
subscriptionsPerTopic: 1
consumerPerSubscription: 1
producerRate: 0
maxP99Ms: 50
warmupDurationMinutes: 0.01
testDurationMinutes: 0.1
