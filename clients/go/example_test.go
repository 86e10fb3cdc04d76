package oms_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/signal"
	"strings"
	"syscall"
	"time"

	"openmessaging/oms"
)

// docs/how-to/go.md quotes these examples. mq is an access point, check panics on an error, and must does so too.

func ExampleProducer() {
	producer := started(mq.CreateProducer(oms.ProducerConfig{Compression: oms.Zstd}))
	defer producer.Stop(ctx)

	order := &oms.Message{Destination: "orders", Key: "alice", Data: []byte("tea"), Properties: map[string]any{"cents": 450}}
	future := producer.SendAsync(ctx, order) // waits only for room in the buffer
	results, err := producer.SendBatch(ctx, []*oms.Message{
		{Destination: "orders", Key: "alice", Data: []byte("cake")},
		{Destination: "reminders", Data: []byte("pay"), Delay: time.Hour},
	}) // stores all or none
	check(err)
	result, err := future.Wait(ctx)
	check(err)

	fmt.Println(result.Destination, result.Offset, len(results))
	// Output: default://orders 0 2
}

func ExampleProducer_SendOnce() {
	check(mq.ResourceManager().CreateQueue(ctx, "payments", 1, oms.QueueSettings{"deduplication_window": time.Hour}))
	producer := started(mq.CreateProducer(oms.ProducerConfig{}))
	defer producer.Stop(ctx)
	for range 2 {
		result, err := producer.SendOnce(ctx, "payment-17", &oms.Message{Destination: "payments"})
		check(err)
		fmt.Println(result.Duplicate)
	}
	// Output:
	// false
	// true
}

func ExamplePullConsumer() {
	fill("jobs", "resize", "")

	consumer, err := mq.CreatePullConsumer(oms.ConsumerConfig{Group: "workers"}, "jobs")
	check(err)
	check(consumer.Start(ctx))
	for m, err := range consumer.Messages(ctx) {
		check(err)
		if len(m.Data) == 0 {
			check(m.Reject("it is empty")) // makes it a dead letter
			break
		}
		check(m.Ack())
	}
	check(consumer.Flush(ctx)) // waits until the settlements are on disk

	check(consumer.Stop(ctx))
	for _, m := range must(mq.ResourceManager().DeadLetters(ctx, "jobs", "workers", 10)) {
		fmt.Println(m.Properties["dead-letter.reason"])
	}
	// Output: it is empty
}

func ExamplePushConsumer() {
	fill("parcels", "books")
	shipped := make(chan string, 1)
	ship := func(_ context.Context, parcel []byte) error {
		shipped <- string(parcel)
		return nil
	}

	consumer, err := mq.CreatePushConsumer(oms.PushConfig{Group: "shipping", Concurrency: 8})
	check(err)
	check(consumer.BindQueue(ctx, func(ctx context.Context, m *oms.Message) error {
		return ship(ctx, m.Data) // nil acknowledges; an error or a panic nacks
	}, "parcels"))
	check(consumer.Start(ctx))

	fmt.Println(<-shipped)
	check(consumer.Stop(ctx))
	// Output: books
}

func ExampleStreamingConsumer() {
	check(mq.ResourceManager().CreateQueue(ctx, "events", 1, nil))
	fill("events", "opened", "paid", "closed")

	streaming := mq.CreateStreamingConsumer()
	check(streaming.Start(ctx))
	stream, err := streaming.Seek(ctx, "default://events#0", oms.AtOffset(1))
	check(err)
	for m, err := range stream.Forward(ctx) { // or Backward, or Follow to wait for more
		check(err)
		fmt.Println(m.Offset(), string(m.Data))
	}

	check(streaming.Stop(ctx))
	// Output:
	// 1 paid
	// 2 closed
}

func ExampleTransaction() {
	fill("carts", "tea")
	producer := started(mq.CreateProducer(oms.ProducerConfig{}))
	defer producer.Stop(ctx)
	consumer := started(mq.CreatePullConsumer(oms.ConsumerConfig{}, "carts"))
	defer consumer.Stop(ctx)
	m := must(consumer.Receive(ctx))

	transaction := producer.Begin()
	check(transaction.Send(ctx, &oms.Message{Destination: "invoices", Data: m.Data}))
	check(transaction.Ack(m))
	_, err := transaction.Commit(ctx)
	check(err)

	fmt.Println(bodies(mq, "invoices"))
	// Output: [tea]
}

func ExampleService() {
	producer := started(mq.CreateProducer(oms.ProducerConfig{}))
	defer producer.Stop(ctx)

	service, err := mq.CreateService("shout", func(ctx context.Context, m *oms.Message) (*oms.Message, error) {
		return &oms.Message{Data: []byte(strings.ToUpper(string(m.Data)))}, nil
	}, oms.ServiceConfig{})
	check(err)
	check(service.Start(ctx))
	reply, err := producer.Request(ctx, &oms.Message{Destination: "shout", Data: []byte("hello")})
	check(err)

	fmt.Println(string(reply.Data))
	check(service.Stop(ctx))
	// Output: HELLO
}

func ExampleResourceManager() {
	resources := mq.ResourceManager()
	check(resources.CreateQueue(ctx, "prices", 4, oms.QueueSettings{"compact": true}))

	fmt.Println(must(resources.DescribeQueue(ctx, "prices")).Partitions)
	// Output: 4
}

func ExampleError() {
	_, err := mq.ResourceManager().DescribeQueue(ctx, "missing")
	var failure *oms.Error
	if errors.Is(err, oms.ErrNotFound) && errors.As(err, &failure) {
		fmt.Println(failure.Code, failure.Code.Retryable())
	}
	// Output: 1404 false
}

func ExampleAccessPoint_Close() {
	signalled, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	<-signalled.Done()
	closing, cancel := context.WithTimeout(context.Background(), 25*time.Second) // not signalled, which has ended
	defer cancel()
	check(mq.Close(closing))
}
