# One producer and one consumer at a rate that most systems hold on a laptop.
name: 2,000 a second of 1 KiB
messageSize: 1024
subscriptionsPerTopic: 1
consumerPerSubscription: 1
producerRate: 2000
warmupDurationMinutes: 0.05
testDurationMinutes: 0.25
