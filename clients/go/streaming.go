package oms

import (
	"context"
	"errors"
	"iter"
	"slices"
	"strconv"
	"strings"
	"time"

	"openmessaging/oms/internal/wire"
)

const readCount = 1000

// AtOffset returns the position of an offset.
func AtOffset(offset int64) Position { return Position("offset:" + strconv.FormatInt(offset, 10)) }

// AtTime returns the position of the first message that was stored at or after a time.
func AtTime(t time.Time) Position {
	return Position("ts:" + strconv.FormatInt(max(millisOf(t), 0), 10))
}

// StreamingConsumer reads partitions without a group, in both directions. The application keeps the position.
type StreamingConsumer struct{ lifecycle }

// CreateStreamingConsumer returns a streaming consumer that is not started yet.
func (a *AccessPoint) CreateStreamingConsumer() *StreamingConsumer {
	c, nothing := new(StreamingConsumer), func(context.Context) error { return nil }
	c.init(a, "streaming consumer", nothing, nothing)
	return c
}

// ListStreams returns the names of a queue's streams, NAMESPACE://QUEUE#PARTITION. Messages with another priority
// than the default are in streams of their own.
func (c *StreamingConsumer) ListStreams(ctx context.Context, queue string) ([]string, error) {
	if err := c.checkStarted(); err != nil {
		return nil, err
	}
	info, err := c.point.ResourceManager().DescribeQueue(ctx, queue)
	var streams []string
	for partition := range info.Offsets {
		streams = append(streams, info.Name+"#"+strconv.Itoa(partition))
	}
	return streams, err
}

// Seek returns an iterator of a stream. A position beyond an end is that end.
func (c *StreamingConsumer) Seek(ctx context.Context, stream string, to Position) (*StreamingIterator, error) {
	if err := c.checkStarted(); err != nil {
		return nil, err
	}
	mark := strings.LastIndexByte(stream, '#')
	partition, err := strconv.ParseUint(stream[mark+1:], 10, 31)
	if mark < 0 || err != nil {
		return nil, badArgument("stream", "%q is not QUEUE#PARTITION", stream).advise("Take a name from ListStreams")
	}
	info, err := c.point.ResourceManager().DescribeQueue(ctx, stream[:mark])
	if err != nil {
		return nil, err
	}
	if int(partition) >= len(info.Offsets) {
		return nil, badArgument("stream", "there is no stream %q", stream).advise("Take a name from ListStreams")
	}
	it := &StreamingIterator{consumer: c, point: c.point, queue: info.Name, partition: int64(partition)}
	if err := it.seek(ctx, to, info.Offsets[partition]); err != nil {
		return nil, err
	}
	return it, nil
}

// cursor is a place between two messages of a partition.
type cursor struct {
	point     *AccessPoint
	queue     string
	partition int64
	offset    int64
	history   string     // of the last page, with which the server checks that the offset still means the same
	unchecked bool       // whether the server is too old for that
	around    []*Message // consecutive messages that were read
	at        int        // the first of them after the place
}

func (c *cursor) seek(ctx context.Context, to Position, bounds OffsetRange) error {
	kind, text, _ := strings.Cut(string(to), ":")
	number, err := strconv.ParseInt(text, 10, 64)
	switch {
	case to == Earliest || to == "":
		number = bounds.First
	case to == Latest:
		number = bounds.Next
	case err != nil || kind != "offset" && kind != "ts":
		return badArgument("position", "%q is not earliest, latest, offset:N or ts:MS", to)
	case kind == "ts":
		call := &wire.FindTimeCall{Destination: c.queue, Partition: c.partition, TimestampMS: number}
		if err := c.point.call(ctx, call); err != nil {
			return err
		}
		number = call.Result
	}
	c.offset = min(max(number, bounds.First), bounds.Next)
	_, err = c.read(ctx, c.offset, 0, 0)
	return err
}

// read returns up to count messages from an offset, after the server has checked the history. With 0 it only checks.
func (c *cursor) read(ctx context.Context, from, count int64, wait time.Duration) ([]wire.Delivery, error) {
	if !c.unchecked {
		call := &wire.ReadPageCall{
			Destination: c.queue, Partition: c.partition, Offset: from, MaxMessages: count, Wait: wait.Seconds(), History: c.history,
		}
		err := c.point.call(ctx, call)
		if err == nil {
			c.history = call.Result.History
			return call.Result.Deliveries, nil
		}
		var refusal *Error
		if !errors.As(err, &refusal) || refusal.Field != "operation" && !errors.Is(err, ErrUnsupported) {
			return nil, err
		}
		c.unchecked = c.history == ""
	}
	if count == 0 {
		return nil, nil
	}
	call := &wire.ReadCall{Destination: c.queue, Partition: c.partition, Offset: from, MaxMessages: count, Wait: wait.Seconds()}
	if err := c.point.call(ctx, call); err != nil {
		return nil, err
	}
	return call.Result, nil
}

// peek returns the message after the place, or nil if none comes within the time.
func (c *cursor) peek(ctx context.Context, wait time.Duration) (*Message, error) {
	for from := c.offset; c.at == len(c.around); {
		deliveries, err := c.read(ctx, from, readCount, wait)
		if err != nil || len(deliveries) == 0 {
			return nil, err
		}
		messages, err := decodeDeliveries(deliveries)
		if err != nil {
			return nil, err
		}
		last := deliveries[len(deliveries)-1]
		if last.BaseOffset+last.Last <= from {
			return nil, newError(CodeServerError, "", "the server has answered a read from offset %d with earlier messages", from)
		}
		c.around, c.at = slices.DeleteFunc(messages, func(m *Message) bool { return m.Offset() < from }), 0
		from = last.BaseOffset + last.Last
	}
	return c.around[c.at], nil
}

// peekBack returns the message before the place, or nil.
func (c *cursor) peekBack(ctx context.Context) (*Message, error) {
	for before := c.offset; c.at == 0; {
		call := &wire.ReadBeforeCall{Destination: c.queue, Partition: c.partition, Offset: before}
		if err := c.point.call(ctx, call); err != nil {
			return nil, err
		}
		if _, err := c.read(ctx, c.offset, 0, 0); err != nil || call.Result == nil {
			return nil, err
		}
		messages, err := decodeDelivery(nil, *call.Result)
		if err != nil {
			return nil, err
		}
		start := call.Result.BaseOffset + call.Result.First
		if start >= before || start < 0 {
			return nil, newError(CodeServerError, "", "the server has answered a read before offset %d with other messages", before)
		}
		c.around = slices.DeleteFunc(messages, func(m *Message) bool { return m.Offset() >= before })
		c.at, before = len(c.around), start
	}
	return c.around[c.at-1], nil
}

func (c *cursor) pass(m *Message) { c.at, c.offset = c.at+1, m.Offset()+1 }

// StreamingIterator is a place between two messages of a stream. It is not safe for concurrent use.
//
// Once the queue was made again, or the store was restored to before the place, reading fails with the Field "history".
type StreamingIterator struct {
	cursor
	consumer *StreamingConsumer
}

// look returns the message on one side of the place. At an end, the error matches ErrNoMessage.
func (it *StreamingIterator) look(ctx context.Context, forwards bool) (m *Message, err error) {
	if err := it.consumer.checkStarted(); err != nil {
		return nil, err
	}
	if forwards {
		m, err = it.peek(ctx, 0)
	} else {
		m, err = it.peekBack(ctx)
	}
	if m == nil && err == nil {
		err = noMessage("the stream has no further message in that direction", nil)
	}
	return m, err
}

func exists(m *Message, err error) (bool, error) {
	if errors.Is(err, ErrNoMessage) {
		err = nil
	}
	return m != nil, err
}

func positionOf(m *Message, err error) (Position, error) {
	if err != nil {
		return "", err
	}
	return AtOffset(m.Offset()), nil
}

// HasNext reports whether there is a later message now.
func (it *StreamingIterator) HasNext(ctx context.Context) (bool, error) {
	return exists(it.look(ctx, true))
}

// HasPrevious reports whether there is an earlier message.
func (it *StreamingIterator) HasPrevious(ctx context.Context) (bool, error) {
	return exists(it.look(ctx, false))
}

// NextPosition returns the position of the message that Next would return, or its error.
func (it *StreamingIterator) NextPosition(ctx context.Context) (Position, error) {
	return positionOf(it.look(ctx, true))
}

// PreviousPosition returns the position of the message that Previous would return, or its error.
func (it *StreamingIterator) PreviousPosition(ctx context.Context) (Position, error) {
	return positionOf(it.look(ctx, false))
}

// Next moves past the next message, and returns it. At the end, the error matches [ErrNoMessage].
func (it *StreamingIterator) Next(ctx context.Context) (*Message, error) {
	m, err := it.look(ctx, true)
	if err == nil {
		it.pass(m)
	}
	return m, err
}

// Previous moves back past the previous message, and returns it. At the beginning, the error matches [ErrNoMessage].
func (it *StreamingIterator) Previous(ctx context.Context) (*Message, error) {
	m, err := it.look(ctx, false)
	if err == nil {
		it.at, it.offset = it.at-1, m.Offset()
	}
	return m, err
}

// Forward returns an iterator that calls Next, until the end or an error.
func (it *StreamingIterator) Forward(ctx context.Context) iter.Seq2[*Message, error] {
	return walk(ctx, it.Next)
}

// Backward returns an iterator that calls Previous, until the beginning or an error.
func (it *StreamingIterator) Backward(ctx context.Context) iter.Seq2[*Message, error] {
	return walk(ctx, it.Previous)
}

// Follow is Forward, but at the end it waits for more messages. It ends after an error, such as that of the context.
func (it *StreamingIterator) Follow(ctx context.Context) iter.Seq2[*Message, error] {
	return walk(ctx, func(ctx context.Context) (m *Message, err error) {
		for m == nil && err == nil {
			if err = it.consumer.checkStarted(); err == nil {
				m, err = it.peek(ctx, min(2*time.Second, it.point.timeout/2))
			}
		}
		if err == nil {
			it.pass(m)
		}
		return m, err
	})
}

func walk(ctx context.Context, step func(context.Context) (*Message, error)) iter.Seq2[*Message, error] {
	return func(yield func(*Message, error) bool) {
		for {
			if m, err := step(ctx); errors.Is(err, ErrNoMessage) || !yield(m, err) || err != nil {
				return
			}
		}
	}
}
