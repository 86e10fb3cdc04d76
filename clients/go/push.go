package oms

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"openmessaging/oms/internal/wire"
)

const (
	// slowTime is the duration of a listener's call from which nothing is fetched ahead.
	slowTime = 100 * time.Millisecond
	// listenerTime is how long stopping waits for running listeners.
	listenerTime = 30 * time.Second
	retryTime    = time.Second
	defaultCalls = 32
)

var errExited = errors.New("the listener has ended its goroutine")

// Listener handles a message. Returning nil acknowledges it, unless it is settled or ManualAck is set. An error or
// a panic nacks it. The context ends after MaxProcessing, or when stopping has waited too long.
type Listener func(ctx context.Context, m *Message) error

// BatchListener handles several messages as a [Listener] handles one. If only some have succeeded, it acknowledges
// those and returns an error.
type BatchListener func(ctx context.Context, messages []*Message) error

// PushConfig holds the settings of a push consumer. The zero value is ready for use.
type PushConfig struct {
	ConsumerConfig
	// Concurrency is how many calls may run at once. If it or KeyOrder is set, only messages with the same key stay
	// in order. Otherwise those of a partition are handled one at a time, and up to 32 partitions at once.
	Concurrency int
	// BatchSize is the most messages that a [BatchListener] gets. The default is 32.
	BatchSize int
	// ManualAck leaves acknowledging to the application. The lease is renewed only until the listener returns.
	ManualAck bool
	// MaxProcessing is the time after which a call is cancelled, and its messages are nacked. The default is 15 minutes.
	MaxProcessing time.Duration
}

// PushConsumer calls listeners with messages, and renews their leases meanwhile.
type PushConsumer struct {
	consumer
	push      PushConfig
	running   int
	quick     bool // whether the last call was
	suspended bool
	resuming  *time.Timer
	next      int // the binding whose turn it is
}

type listener struct {
	handle BatchListener
	size   int
}

// lane is the messages that stay in order: those of a partition, or of a key.
type lane struct {
	partition int
	key       string
}

// leased is a message's place in its lease.
type leased struct {
	lease *lease
	slot  int32
}

// call is a call of a listener. It ends when that returns or is given up.
type call struct {
	messages []leased
	ended    bool
	once     bool // its request must not be handled again
	lanes    []lane
	cancel   context.CancelFunc
	began    time.Time
}

// CreatePushConsumer returns a push consumer that is bound to no queue, and not started yet.
func (a *AccessPoint) CreatePushConsumer(config PushConfig) (*PushConsumer, error) {
	if config.Concurrency < 0 || config.BatchSize < 0 || config.MaxProcessing < 0 {
		return nil, badArgument("concurrency", "Concurrency, BatchSize or MaxProcessing is negative")
	}
	config.BatchSize, config.MaxProcessing = cmp.Or(config.BatchSize, 32), cmp.Or(config.MaxProcessing, 15*time.Minute)
	c := &PushConsumer{push: config}
	c.changed = func(*binding) { c.advance() }
	if err := c.configure(a, "consumer", config.ConsumerConfig); err != nil {
		return nil, err
	}
	c.begin = func(ctx context.Context) error {
		c.mu.Lock()
		c.suspended = false
		c.mu.Unlock()
		return c.open(ctx)
	}
	return c, nil
}

// BindQueue has a listener called with the messages of queues. Binding a queue again replaces its listener.
func (c *PushConsumer) BindQueue(ctx context.Context, listen Listener, queues ...string) error {
	if listen == nil {
		return badArgument("listener", "the listener is nil")
	}
	return c.bind(ctx, &listener{func(ctx context.Context, one []*Message) error { return listen(ctx, one[0]) }, 1}, queues)
}

// BindQueueBatch is BindQueue for a listener that takes up to BatchSize messages of a queue.
func (c *PushConsumer) BindQueueBatch(ctx context.Context, listen BatchListener, queues ...string) error {
	if listen == nil {
		return badArgument("listener", "the listener is nil")
	}
	return c.bind(ctx, &listener{listen, c.push.BatchSize}, queues)
}

// Suspend starts no more calls until Resume, or until the timeout has passed unless that is 0.
func (c *PushConsumer) Suspend(timeout time.Duration) error {
	if timeout < 0 {
		return badArgument("timeout", "the timeout is negative")
	}
	if err := c.checkStarted(); err != nil {
		return err
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.suspended, c.resuming = true, nil
	for _, b := range c.bindings {
		c.giveBack(b)
	}
	if timeout > 0 {
		var timer *time.Timer
		timer = time.AfterFunc(timeout, func() {
			c.mu.Lock()
			defer c.mu.Unlock()
			if c.resuming == timer {
				c.suspended = false
				c.advance()
			}
		})
		c.resuming = timer
	}
	return nil
}

// Resume ends a suspension. Without one it returns an error.
func (c *PushConsumer) Resume() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if !c.suspended {
		return newError(CodeBadRequest, "", "the consumer is not suspended")
	}
	c.suspended = false
	c.advance()
	return nil
}

// IsSuspended reports whether the consumer is suspended.
func (c *PushConsumer) IsSuspended() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.suspended
}

// Err returns why the consumer gets no messages, or nil: it is not started, has no connection, or its last fetch has
// failed. It keeps trying, but after [ErrNotFound] its queue or group was deleted, and it needs Stop and Start.
func (c *PushConsumer) Err() error {
	err := c.checkStarted()
	if err == nil && !c.point.Connected() {
		return newError(CodeServiceNotAvailable, "", "there is no connection to the server").
			advise("See that it runs; the client reconnects by itself").because(public(c.point.link.Outage(0)))
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, b := range c.bindings {
		err = cmp.Or(err, b.failure)
	}
	return err
}

func (c *PushConsumer) byKey() bool { return c.push.Concurrency > 0 || c.push.KeyOrder }

func (c *PushConsumer) free() int { return cmp.Or(c.push.Concurrency, defaultCalls) - c.running }

// advance starts the calls and the fetches that are possible.
func (c *PushConsumer) advance() {
	c.next++
	for i := range c.bindings {
		b := c.bindings[(c.next+i)%len(c.bindings)]
		to := c.queues[b.queue]
		if b.leaving || to == nil || c.suspended || !c.isActive() {
			c.giveBack(b)
			continue
		}
		c.dropExpired(b, len(b.buffer))
		for c.free() > 0 && c.startCall(b, to) {
		}
		if count := c.wanted(b, to.size); count > 0 && b.failure != nil {
			c.startFetch(b, count, 0) // so that a recovery shows at once
		} else if count > 0 {
			c.startFetch(b, count, fetchWait)
		}
		if b.err != nil && b.retrying == nil {
			b.failure = b.err
			b.retrying = time.AfterFunc(retryTime, func() { c.retry(b) })
		}
	}
}

func (c *PushConsumer) retry(b *binding) {
	c.mu.Lock()
	err := b.err
	isNew := err != nil && err.Error() != b.logged
	if isNew {
		b.logged = err.Error()
	}
	b.err, b.retrying = nil, nil
	c.advance()
	c.mu.Unlock()
	if isNew && errors.Is(err, ErrNotFound) {
		c.point.log.Error("oms: the queue or group was deleted. To receive again, call Stop and Start", "queue", b.queue, "error", err)
	} else if isNew {
		c.point.log.Error("oms: receiving failed, and is tried again", "queue", b.queue, "error", err)
	}
}

// wanted returns how many messages to fetch now. What a slow consumer would hold back is left to others.
func (c *PushConsumer) wanted(b *binding, size int) int {
	calls := c.free()
	if !c.byKey() {
		calls = min(calls, max(len(b.calls), 1)) // in the hope of other partitions
	}
	if !c.quick {
		return calls*size - len(b.buffer)
	}
	if target := max(c.config.Prefetch, calls*size); len(b.buffer) <= target/2 {
		return target - len(b.buffer)
	}
	return 0
}

// startCall calls the listener with the first messages whose lanes are free, if there are any.
func (c *PushConsumer) startCall(b *binding, to *listener) bool {
	var messages []*Message
	var lanes []lane
	rest := b.buffer[:0]
	for _, m := range b.buffer {
		own := lane{partition: m.origin.partition}
		if c.byKey() {
			own = lane{key: m.Key}
		}
		if len(messages) < to.size && (c.byKey() || lanes == nil || own == lanes[0]) {
			if _, busy := b.busy[own]; !busy {
				if messages = append(messages, m); !c.byKey() || m.Key != "" {
					lanes = append(lanes, own)
				}
				continue
			}
		}
		rest = append(rest, m)
	}
	if clear(b.buffer[len(rest):]); messages == nil {
		return false
	}
	ctx, cancel := context.WithTimeout(c.mark(context.Background()), c.push.MaxProcessing)
	k := &call{lanes: lanes, cancel: cancel, began: time.Now(), once: c.serves && !isRepeatable(messages[0])}
	for _, m := range messages {
		k.messages = append(k.messages, leased{m.origin.lease, m.slot})
	}
	for _, each := range lanes {
		b.busy[each] = struct{}{}
	}
	b.buffer, b.calls[k] = rest, struct{}{}
	c.running++
	go c.run(ctx, b, k, to, messages, c.handOver(b, messages, listening))
	return true
}

func (c *PushConsumer) run(ctx context.Context, b *binding, k *call, to *listener, messages []*Message, finish func() []*Message) {
	stop := context.AfterFunc(ctx, func() {
		c.endCall(b, k, fmt.Errorf("it has not returned within %v", c.push.MaxProcessing))
	})
	err := errExited
	defer func() {
		stop()
		c.endCall(b, k, err)
		k.cancel()
	}()
	if finish != nil {
		if messages = finish(); len(messages) == 0 {
			return
		}
	}
	log := c.point.log
	passed, outcome := c.interceptors.before(ctx, log, messages)
	if outcome == nil {
		if len(passed) > 0 && to.size == 1 {
			ctx = passed[0].ctx
		}
		outcome = contain(log, "the listener", func() error { return to.handle(ctx, messages) })
	}
	if passed.after(log, outcome); outcome != nil {
		log.Warn("oms: a listener failed", "queue", b.queue, "error", outcome)
	}
	err = outcome
}

func (c *PushConsumer) endCall(b *binding, k *call, err error) {
	how := wire.Step{Verb: wire.VerbAck}
	if err != nil {
		how = wire.Step{Verb: wire.VerbNack, Reason: cut(fmt.Sprintf("the listener failed: %v", err), maxReasonBytes)}
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if _, awaited := b.calls[k]; awaited {
		delete(b.calls, k)
		for _, m := range k.messages {
			if m.lease.set(m.slot, handedOut); err != nil || !c.push.ManualAck {
				c.settle(b, m.lease, m.slot, how)
			}
		}
	}
	if k.ended {
		return
	}
	for _, each := range k.lanes {
		delete(b.busy, each)
	}
	k.ended, c.quick = true, time.Since(k.began) < slowTime
	c.running--
	c.mu.broadcast()
	c.advance()
}

// awaitListeners waits for the calls of bindings that are leaving, and gives up those that take too long.
func (c *consumer) awaitListeners(ctx context.Context, bindings []*binding) error {
	ctx, cancel := context.WithTimeout(ctx, listenerTime)
	defer cancel()
	var late []string
	for _, b := range bindings {
		if !c.mu.until(ctx, func() bool { return len(b.calls) == 0 }) {
			late = append(late, fmt.Sprintf("%d of %s", len(b.calls), b.queue))
		}
		for k := range b.calls {
			how := wire.Step{Verb: wire.VerbRelease}
			if k.once { // the next service refuses a second delivery
				how = wire.Step{Verb: wire.VerbNack, Seconds: new(float64), Reason: "the service has stopped"}
			}
			for _, m := range k.messages {
				c.settle(b, m.lease, m.slot, how)
			}
			k.cancel()
		}
		clear(b.calls)
	}
	if late == nil {
		return nil
	}
	return newError(CodeRequestTimeout, "", "running listeners were given up: %s", strings.Join(late, ", ")).
		advise("Stop with a context that leaves them time, not one that a signal has ended").because(ctx.Err())
}
