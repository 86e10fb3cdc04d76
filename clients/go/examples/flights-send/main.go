// Command flights-send sends each flight of a JSON file once, however often it is killed and started again.
//
//	flights-send URL FILE QUEUE
package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log"
	"os"
	"slices"

	"openmessaging/oms"
)

func main() {
	log.SetFlags(0)
	if len(os.Args) != 4 {
		log.Fatal("usage: flights-send URL FILE QUEUE")
	}
	if err := run(context.Background(), os.Args[1], os.Args[2], os.Args[3]); err != nil {
		log.Fatal(err)
	}
}

func run(ctx context.Context, url, file, queue string) (err error) {
	messages, err := read(file, queue)
	if err != nil {
		return err
	}
	mq, err := oms.Connect(ctx, url)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, mq.Close(ctx)) }()
	producer, err := mq.CreateProducer(oms.ProducerConfig{Name: "flights-send"})
	if err != nil {
		return err
	}
	if err := producer.Start(ctx); err != nil {
		return err
	}
	// A flight's sequence number is its index, so the server knows how far an earlier run came.
	last, err := producer.LastSequence(queue)
	if err != nil {
		return err
	}
	next := min(last+1, int64(len(messages)))
	for list := range slices.Chunk(messages[next:], 500) {
		if _, err := producer.SendSequence(ctx, next, list...); err != nil {
			return err
		}
		next += int64(len(list))
	}
	return nil
}

func read(file, queue string) ([]*oms.Message, error) {
	text, err := os.ReadFile(file)
	if err != nil {
		return nil, err
	}
	var objects []json.RawMessage
	if err := json.Unmarshal(text, &objects); err != nil {
		return nil, fmt.Errorf("%s is no JSON array: %w", file, err)
	}
	messages := make([]*oms.Message, len(objects))
	for line, object := range objects {
		var flight struct {
			Origin          string
			Delay, Distance int64
		}
		if err := json.Unmarshal(object, &flight); err != nil {
			return nil, fmt.Errorf("flight %d of %s: %w", line, file, err)
		}
		messages[line] = &oms.Message{
			Destination: queue, Data: object, Key: flight.Origin,
			Properties: map[string]any{"delay": flight.Delay, "distance": flight.Distance, "line": line},
		}
	}
	return messages, nil
}
