package oms

import (
	"cmp"
	"context"
	"maps"
	"math/rand/v2"
	"slices"
	"sync/atomic"
	"time"

	"openmessaging/oms/internal/batch"
	"openmessaging/oms/internal/wire"
)

// Compression is a way to compress batches.
type Compression string

// The compressions. The zero value is none.
const (
	Zstd Compression = "zstd"
	LZ4  Compression = "lz4"
)

// ProducerConfig holds the settings of a producer. The zero value is ready for use.
type ProducerConfig struct {
	// Name makes it a named producer, whose messages have sequence numbers and are stored once, see
	// [Producer.SendSequence]. Starting another producer of that name fences this one.
	Name string
	// Linger is how long a send waits for others to share its batch. Without it, sends share a batch only if they
	// have to wait anyway.
	Linger time.Duration
	// Compression compresses each batch.
	Compression Compression
	// BufferBytes limits the memory of unanswered sends. When it is used up, sends wait. The default is 32 MiB.
	BufferBytes int
	// ProducerID is shared by the producers that can decide each other's prepared messages. The default is the
	// attribute PRODUCER_ID, or "default", with which CheckListener can roll back only what this producer has prepared.
	ProducerID string
	// CheckListener decides prepared messages that were left in doubt. [Producer.Prepare] needs it.
	CheckListener TransactionStateCheckListener
	// Check says when it is asked.
	Check TransactionCheck
}

// Producer sends messages, in the order of the calls. It resends after a disconnect, without doubles.
//
// After an error whose code is [Code.Indefinite] a message may have been stored. After any other it has not.
type Producer struct {
	lifecycle
	config           ProducerConfig
	codec            uint8
	interceptors     interceptors
	requester        requester
	own              *ownTransactions
	failures         failureLog
	routes           taskRoutes
	warnedOfDelay    atomic.Bool
	warnedOfEncoding atomic.Bool
	line             turn // of the senders that wait for room, so that a broadcast wakes only the first

	mu        monitor
	run       *producerRun // nil unless it accepts sends
	waiting   []*send      // accepted, and not yet taken by dispatch
	live      map[*send]struct{}
	held      int // bytes
	flights   int
	hurry     int // calls for which Linger is skipped
	callbacks int // running after asynchronous sends
	id, next  uint64
	epoch     int64
	last      map[string]int64 // the sequence stored in each queue
	doubtful  map[string]int64 // the highest that may be stored, since its send got no answer
}

// producerRun is the time from a start to its stop.
type producerRun struct {
	ctx                  context.Context
	cancel               context.CancelFunc
	dispatched, checking chan struct{} // closed when the goroutine has ended
}

// SendResult says where a message was stored.
type SendResult struct {
	Destination string // the queue's full name
	Partition   int
	Offset      int64 // -1 for a delayed message, which has none yet
	StoreTime   time.Time
	Durability  string // "memory", "fsync" or "quorum"
	Duplicate   bool   // it had been stored before, and the result describes the original

	id batch.ID
}

// MessageID returns the message's id.
func (r SendResult) MessageID() string { return r.id.Text(0) }

// CreateProducer returns a producer that is not started yet.
func (a *AccessPoint) CreateProducer(config ProducerConfig) (*Producer, error) {
	config.BufferBytes = cmp.Or(config.BufferBytes, 32<<20)
	config.ProducerID = cmp.Or(config.ProducerID, a.attributes["PRODUCER_ID"], sharedProducerID)
	codec, known := map[Compression]uint8{"": 0, Zstd: batch.Zstd, LZ4: batch.LZ4}[config.Compression]
	switch {
	case !known:
		return nil, unsupported("compression", "there is no compression %q", config.Compression).advise("Use zstd or lz4")
	case config.Linger < 0 || config.Linger >= a.timeout:
		return nil, badArgument("linger", "Linger is negative, or not below the operation timeout")
	case config.BufferBytes < 0:
		return nil, badArgument("buffer_bytes", "BufferBytes is negative")
	case min(config.Check.First, config.Check.Interval, config.Check.Expire) < 0 || config.Check.Limit < 0:
		return nil, badArgument("check", "a field of Check is negative")
	}
	if err := cmp.Or(checkName("producer", config.ProducerID), checkName("name", cmp.Or(config.Name, "-"))); err != nil {
		return nil, err
	}
	p := &Producer{config: config, codec: codec, live: map[*send]struct{}{}, id: rand.Uint64N(batch.MaxSequence + 1)}
	p.failures.log = a.log
	p.own = newOwnTransactions()
	p.init(a, "producer", p.open, p.close)
	p.sends, p.requester.turn, p.line = true, make(turn, 1), make(turn, 1)
	return p, nil
}

func (p *Producer) open(ctx context.Context) error {
	named := &wire.OpenProducerCall{Name: p.config.Name}
	if named.Name != "" {
		if err := p.point.call(ctx, named); err != nil {
			return err
		}
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if named.Name != "" {
		p.id, p.epoch, p.next, p.last = uint64(named.Result.ProducerID), named.Result.Epoch, 0, map[string]int64{}
		p.doubtful = map[string]int64{}
		for queue, last := range named.Result.Sequences {
			p.last[queue], p.next = last, max(p.next, uint64(last+1))
		}
	}
	run := &producerRun{dispatched: make(chan struct{}), checking: make(chan struct{})}
	run.ctx, run.cancel = context.WithCancel(context.Background())
	p.run = run
	go p.dispatch(run)
	go p.answerChecks(run)
	return nil
}

func (p *Producer) close(ctx context.Context) (err error) {
	ctx, cancel := p.point.parting(ctx)
	defer cancel()
	p.mu.Lock()
	run := p.run
	p.run = nil
	p.hurry++
	p.mu.broadcast()
	sends := slices.Collect(maps.Keys(p.live))
	p.mu.until(ctx, func() bool { return len(p.live) == 0 })
	lost := 0
	for _, s := range sends {
		if p.abandon(s, ErrClosed); s.abandoned {
			lost++
		}
	}
	if lost > 0 {
		err = newError(CodeRequestTimeout, "", "the producer has stopped with %d sends unanswered", lost).because(ctx.Err())
	}
	p.hurry--
	p.mu.until(ctx, func() bool { return p.callbacks == 0 })
	p.mu.Unlock()
	p.failures.summarize()
	run.cancel()
	<-run.dispatched
	p.requester.close(ctx, p.point)
	select {
	case <-run.checking:
	case <-ctx.Done():
	}
	return err
}

// AddInterceptor adds an interceptor, and returns a function that removes it.
// A nil interceptor is ignored.
func (p *Producer) AddInterceptor(i ProducerInterceptor) (remove func()) {
	if i == nil {
		return func() {}
	}
	return p.interceptors.add(&interceptor{i.PreSend, i.PostSend})
}

// CreateMessage returns a message for a queue, after checking the queue's name and the body's size.
func (p *Producer) CreateMessage(queue string, data []byte) (*Message, error) {
	name, err := p.point.fullName(queue)
	m := &Message{Destination: name, Data: data}
	if err = cmp.Or(err, m.check(p.point.MaxBodyBytes())); err != nil {
		return nil, err
	}
	return m, nil
}

// Send sends a message, and waits until it is stored. Concurrent sends share batches.
func (p *Producer) Send(ctx context.Context, m *Message) (SendResult, error) {
	return first(p.sendAndWait(ctx, &send{shares: true}, []*Message{m}))
}

// SendBatch sends a list of messages, and waits until it is stored. The list is stored whole or not at all, also if
// it spans partitions and queues. The results are in its order.
func (p *Producer) SendBatch(ctx context.Context, messages []*Message) ([]SendResult, error) {
	return p.sendAndWait(ctx, new(send), messages)
}

// SendOnce sends a message, unless one was sent with the same deduplication key within the queue's
// deduplication_window.
func (p *Producer) SendOnce(ctx context.Context, key string, m *Message) (SendResult, error) {
	if key == "" {
		return SendResult{}, badArgument("key", "the deduplication key is empty")
	}
	return first(p.sendAndWait(ctx, &send{key: key}, []*Message{m}))
}

// SendSequence sends a named producer's list to one queue, as SendBatch does. The list takes the sequence numbers
// from first on, one for each message, and is a duplicate if the queue has stored these numbers or higher ones. A list of
// which only a part is stored is refused.
//
// To send a file once, number its lines from 0, and begin at [Producer.LastSequence] + 1 after each start.
func (p *Producer) SendSequence(ctx context.Context, first int64, messages ...*Message) ([]SendResult, error) {
	switch {
	case p.config.Name == "":
		return nil, badArgument("sequence", "only a named producer has sequence numbers").advise("Set ProducerConfig.Name")
	case first < 0 || first > batch.MaxSequence+1-int64(len(messages)):
		return nil, badArgument("sequence", "the sequence numbers from %d on are not within 0 to 2^40 - 1", first)
	}
	return p.sendAndWait(ctx, &send{sequence: &first}, messages)
}

// LastSequence returns the highest sequence number that a named producer is known to have stored in a queue, or -1.
// Start learns it from the server, and answered sends raise it.
func (p *Producer) LastSequence(queue string) (int64, error) {
	name, err := p.point.fullName(queue)
	if err = cmp.Or(err, p.checkStarted()); err != nil {
		return -1, err
	}
	if p.config.Name == "" {
		return -1, badArgument("name", "only a named producer has sequence numbers").advise("Set ProducerConfig.Name")
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if last, found := p.last[name]; found {
		return last, nil
	}
	return -1, nil
}

// SendAsync sends a message without waiting for the answer. It waits only for room in the buffer, and the context
// covers only that; the operation timeout covers the rest. The message is copied, but interceptors see it again.
// A failure goes to the future and to the log.
func (p *Producer) SendAsync(ctx context.Context, m *Message) *Future {
	return p.sendAsync(ctx, &send{shares: true}, []*Message{m})
}

// SendBatchAsync sends a list as SendBatch does, and waits as SendAsync does.
func (p *Producer) SendBatchAsync(ctx context.Context, messages []*Message) *Future {
	return p.sendAsync(ctx, new(send), messages)
}

// SendOneway sends a message as SendAsync does, without a future.
func (p *Producer) SendOneway(ctx context.Context, m *Message) {
	p.SendAsync(ctx, m)
}

// Flush waits until all earlier sends have succeeded or failed. Their errors go to their futures and to the log.
func (p *Producer) Flush(ctx context.Context) error {
	defer p.failures.flush()
	p.mu.Lock()
	defer p.mu.Unlock()
	sends := slices.Collect(maps.Keys(p.live))
	p.hurry++
	defer func() { p.hurry-- }()
	p.mu.broadcast()
	for _, s := range sends { // each has a deadline of its own
		if !p.mu.until(ctx, func() bool { return s.ended }) {
			return newError(CodeRequestTimeout, "", "some sends are still unanswered").because(ctx.Err())
		}
	}
	return nil
}

// CancelDelayed drops a delayed message, and reports whether that was in time.
func (p *Producer) CancelDelayed(ctx context.Context, queue, messageID string) (bool, error) {
	name, err := p.point.fullName(queue)
	call := &wire.CancelDelayedCall{Destination: name, MessageID: messageID}
	err = p.point.call(ctx, call, err, p.checkStarted())
	return call.Result, err
}

// Reschedule gives a delayed message another due time, and reports whether that was in time.
func (p *Producer) Reschedule(ctx context.Context, queue, messageID string, due time.Time) (bool, error) {
	name, err := p.point.fullName(queue)
	call := &wire.RescheduleDelayedCall{Destination: name, MessageID: messageID, DueMS: millisOf(due)}
	err = p.point.call(ctx, call, err, p.checkStarted())
	return call.Result, err
}

// Future is the outcome of an asynchronous send.
type Future struct{ send *send }

// Done returns a channel that is closed when the send has succeeded or failed.
func (f *Future) Done() <-chan struct{} { return f.send.done }

// Wait returns the result, of a list the first. If the context ends before that, the send goes on.
func (f *Future) Wait(ctx context.Context) (SendResult, error) { return first(f.WaitAll(ctx)) }

// WaitAll is Wait with a result for each message.
func (f *Future) WaitAll(ctx context.Context) ([]SendResult, error) {
	select {
	case <-f.send.done:
	case <-ctx.Done():
	}
	select {
	case <-f.send.done:
		return f.send.results()
	default:
		return nil, newError(CodeRequestTimeout, "", "the send is still unanswered").because(ctx.Err())
	}
}

func first[T any](list []T, err error) (value T, _ error) {
	if len(list) > 0 {
		value = list[0]
	}
	return value, err
}
