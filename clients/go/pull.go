package oms

import (
	"cmp"
	"context"
	"errors"
	"iter"
	"time"

	"openmessaging/oms/internal/wire"
)

// pollTime is how long a fetch outlives a receive that has timed out, so that very short receives get messages too.
const pollTime = 100 * time.Millisecond

// PullConsumer receives messages when the application asks. Each must be settled, with Ack, Nack or Reject, before
// its lease ends; Extend gives it more time.
type PullConsumer struct {
	consumer
	receivers int // that wait
	next      int // the binding whose turn it is
}

// CreatePullConsumer returns a pull consumer that is bound to the queues, and not started yet.
func (a *AccessPoint) CreatePullConsumer(config ConsumerConfig, queues ...string) (*PullConsumer, error) {
	c := new(PullConsumer)
	c.changed = func(*binding) { c.mu.broadcast() }
	names, err := a.namesToBind(queues)
	if err = cmp.Or(err, c.configure(a, "consumer", config)); err != nil {
		return nil, err
	}
	for _, name := range names {
		c.queues[name] = nil
	}
	return c, nil
}

// BindQueue adds queues to receive from.
func (c *PullConsumer) BindQueue(ctx context.Context, queues ...string) error {
	return c.bind(ctx, nil, queues)
}

// Receive waits for a message. If the context ends first, the error matches [ErrNoMessage] and the context's error.
// If the consumer stops first, it matches ErrNoMessage and [ErrClosed]. Without a connection it fails after 30 seconds.
func (c *PullConsumer) Receive(ctx context.Context) (*Message, error) {
	return first(c.BatchReceive(ctx, 1))
}

// BatchReceive waits for a message as Receive does, and returns up to limit.
func (c *PullConsumer) BatchReceive(ctx context.Context, limit int) ([]*Message, error) {
	if limit < 1 {
		return nil, badArgument("max_messages", "the limit is %d, not at least 1", limit)
	}
	if err := c.checkStarted(); err != nil {
		return nil, err
	}
	for {
		messages, finish, err := c.take(ctx, limit)
		if err != nil {
			return nil, err
		}
		if finish != nil {
			messages = finish()
		}
		if messages = c.intercept(ctx, messages); len(messages) > 0 {
			return messages, nil
		}
	}
}

// Messages returns an iterator that calls Receive. It ends when the consumer stops, and after yielding any other
// error, such as that of the context.
func (c *PullConsumer) Messages(ctx context.Context) iter.Seq2[*Message, error] {
	return func(yield func(*Message, error) bool) {
		for began := false; ; began = true {
			m, err := c.Receive(ctx)
			if errors.Is(err, ErrClosed) && (began || errors.Is(err, ErrNoMessage)) || !yield(m, err) || err != nil {
				return
			}
		}
	}
}

// ReceiveFrom returns up to limit messages of a partition from an offset on, and none at its end. It does not move
// the group, and they need no settling.
func (c *PullConsumer) ReceiveFrom(ctx context.Context, queue string, partition int, offset int64, limit int) ([]*Message, error) {
	name, err := c.point.fullName(queue)
	call := &wire.ReadCall{Destination: name, Partition: int64(partition), Offset: offset, MaxMessages: int64(limit)}
	if err := c.point.call(ctx, call, err, c.checkStarted()); err != nil {
		return nil, err
	}
	return decodeDeliveries(call.Result)
}

func noMessage(reason string, cause error) error {
	return newError(CodeNoNewMessageFound, "", "%s", reason).because(cause)
}

// take waits for messages of one queue, and hands them over.
func (c *PullConsumer) take(ctx context.Context, limit int) ([]*Message, func() []*Message, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for {
		switch {
		case ctx.Err() != nil:
			c.giveUp(ctx.Err())
			return nil, nil, noMessage("no message has come", ctx.Err())
		case c.State() != Started:
			return nil, nil, noMessage("the consumer has stopped", ErrClosed)
		case len(c.queues) == 0:
			return nil, nil, badArgument("queue", "the consumer is bound to no queue").advise("Call BindQueue")
		}
		for range c.bindings {
			c.next = (c.next + 1) % len(c.bindings)
			b := c.bindings[c.next]
			if c.dropExpired(b, limit); len(b.buffer) > 0 {
				n := min(limit, len(b.buffer))
				messages := b.buffer[:n:n]
				if b.buffer = b.buffer[n:]; len(b.buffer) == 0 {
					b.buffer = nil
				}
				return messages, c.handOver(b, messages, handedOut), nil
			}
			if err := b.err; err != nil {
				b.err = nil
				return nil, nil, err
			}
		}
		if err := c.point.link.Outage(outageTime); err != nil {
			c.giveUp(err)
			return nil, nil, public(err)
		}
		c.awaitFetches(ctx, limit)
	}
}

func (c *PullConsumer) awaitFetches(ctx context.Context, limit int) {
	wait := fetchWait
	if deadline, has := ctx.Deadline(); has {
		wait = min(wait, max(time.Until(deadline), 0)+time.Millisecond)
	}
	for _, b := range c.bindings {
		if c.startFetch(b, max(limit, b.size.next(c.config.Prefetch)), wait); b.err != nil {
			return
		}
	}
	ctx, cancel := context.WithTimeout(ctx, time.Second) // then it looks for an outage
	defer cancel()
	c.receivers++
	c.mu.wait(ctx)
	c.receivers--
}

// fetchSize is how many messages of a queue the application takes within slowTime. It at most doubles with a fetch,
// because several receivers that begin together look like one quick one.
type fetchSize struct {
	size, brought int
	came          time.Time
}

// next returns the size of a fetch that begins now, when all earlier messages are taken. It may be 0.
func (f *fetchSize) next(most int) int {
	if f.brought > 0 {
		each := max(time.Since(f.came)/time.Duration(f.brought), 1)
		f.size, f.brought = min(most, max(f.size, 2*f.brought), int(slowTime/each)), 0
	}
	return f.size
}

// giveUp withdraws the fetches if no receiver is left, which leaves the next messages to other consumers.
func (c *PullConsumer) giveUp(cause error) {
	for _, b := range c.bindings {
		isPoll := cause == context.DeadlineExceeded && time.Since(b.fetched) < pollTime && c.point.link.Up()
		if c.receivers == 0 && !isPoll {
			c.withdrawFetch(b)
		}
	}
}

// intercept returns the messages that the interceptors accept, and nacks the others.
func (c *PullConsumer) intercept(ctx context.Context, messages []*Message) []*Message {
	accepted := messages[:0]
	for i, m := range messages {
		passed, err := c.interceptors.before(ctx, c.point.log, messages[i:i+1])
		if passed == nil {
			return append(accepted, messages[i:]...)
		}
		if passed.after(c.point.log, err); err == nil {
			accepted = append(accepted, m)
		} else {
			_ = c.Nack(m, err.Error()) // it fails only if the message is settled, or returns anyway
		}
	}
	return accepted
}
