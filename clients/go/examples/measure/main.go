//go:build unix

// Command measure sends or receives messages in lists, and prints the time and the CPU time that this took.
//
//	measure URL QUEUE produce|consume COUNT SIZE
package main

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"log"
	"os"
	"strconv"
	"syscall"
	"time"

	"openmessaging/oms"
)

const (
	usage    = "usage: measure URL QUEUE produce|consume COUNT SIZE"
	listSize = 500
)

func main() {
	log.SetFlags(0)
	if len(os.Args) != 6 {
		log.Fatal(usage)
	}
	work := map[string]func(context.Context, *oms.AccessPoint, string, int, int) error{
		"produce": produce, "consume": consume,
	}[os.Args[3]]
	count, countErr := strconv.Atoi(os.Args[4])
	size, sizeErr := strconv.Atoi(os.Args[5])
	if work == nil || countErr != nil || sizeErr != nil || min(count, size) < 0 {
		log.Fatal(usage)
	}
	ctx := context.Background()
	mq, err := oms.Connect(ctx, os.Args[1])
	if err == nil {
		err = errors.Join(work(ctx, mq, os.Args[2], count, size), mq.Close(ctx))
	}
	if err != nil {
		log.Fatal(err)
	}
}

func produce(ctx context.Context, mq *oms.AccessPoint, queue string, count, size int) error {
	producer, err := mq.CreateProducer(oms.ProducerConfig{})
	if err != nil {
		return err
	}
	if err := producer.Start(ctx); err != nil {
		return err
	}
	body, list := make([]byte, size), make([]*oms.Message, listSize)
	if _, err := rand.Read(body); err != nil {
		return err
	}
	for i := range list {
		list[i] = new(oms.Message)
	}
	report := begin(count)
	for ; count > 0; count -= listSize {
		for _, m := range list {
			*m = oms.Message{Destination: queue, Data: body}
		}
		if _, err := producer.SendBatch(ctx, list[:min(count, listSize)]); err != nil {
			return err
		}
	}
	return report()
}

func consume(ctx context.Context, mq *oms.AccessPoint, queue string, count, _ int) error {
	consumer, err := mq.CreatePullConsumer(oms.ConsumerConfig{Group: "measure"}, queue)
	if err != nil {
		return err
	}
	if err := consumer.Start(ctx); err != nil {
		return err
	}
	report := begin(count)
	for count > 0 {
		list, err := consumer.BatchReceive(ctx, min(count, listSize))
		if err != nil {
			return err
		}
		if err := consumer.Ack(list...); err != nil {
			return err
		}
		count -= len(list)
	}
	if err := consumer.Flush(ctx); err != nil {
		return err
	}
	return report()
}

// begin starts the clocks, and returns a function that prints them.
func begin(messages int) func() error {
	began, used := time.Now(), cpuTime()
	return func() error {
		return json.NewEncoder(os.Stdout).Encode(map[string]any{
			"messages": messages, "cpu_seconds": (cpuTime() - used).Seconds(), "seconds": time.Since(began).Seconds(),
		})
	}
}

func cpuTime() time.Duration {
	var used syscall.Rusage
	if err := syscall.Getrusage(syscall.RUSAGE_SELF, &used); err != nil {
		log.Fatal(err)
	}
	return time.Duration(used.Utime.Nano() + used.Stime.Nano())
}
