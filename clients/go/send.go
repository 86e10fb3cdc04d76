package oms

import (
	"context"
	"slices"
	"sync"
	"time"

	"openmessaging/oms/internal/batch"
	"openmessaging/oms/internal/link"
	"openmessaging/oms/internal/wire"
)

// This file takes a send from its call into the producer's buffer, and to its end. dispatch.go writes it.

// These count against the buffer, so that it also bounds the memory of tiny messages.
const (
	sendOverhead   = 768
	recordOverhead = 80
)

// pooledBytes is the size from which the memory of a list is used again.
const pooledBytes = 32 << 10

var listBuffers sync.Pool // of *[]byte

// send is one call: a message, a list, a commit, a prepared message or a request.
type send struct {
	shares, asks  bool // shares: other sends may join its batch
	unawaited     bool // no call waits for it, so its failure is logged
	key           string
	sequence      *int64
	transactionID string
	settlements   []wire.LeaseOf
	uses          []link.Use

	data    []byte
	begun   bool // data starts with room for the head of one batch of all records
	records []record
	done    chan struct{}

	// The producer's lock guards the rest.
	cost             int
	taken            bool // by dispatch, which then reads data and records without the lock
	flight           *flight
	timer            *time.Timer
	passages         passages // of an asynchronous send
	ended, abandoned bool
	err              error
}

// record is an encoded message with the facts that choose its batch.
type record struct {
	queue             string
	start, end        int // in send.data
	delayMS, expireMS int64
	origin            *origin
	index, partition  int32 // the partition is -1 until one is chosen
	hash              uint32
	priority          uint8 // 0 for the default
	attributes        uint8
}

func (p *Producer) isUnique(s *send) bool {
	return s.key != "" || p.config.Name != "" && s.transactionID == "" && !s.asks
}

// encode adds messages to a send: all, or after an error none.
func (p *Producer) encode(s *send, messages []*Message) (err error) {
	data, records := s.data, slices.Grow(s.records, len(messages))
	maxBody := p.point.MaxBodyBytes()
	var given, queue string
	for i, m := range messages {
		if i == 0 || m.Destination != given {
			previous := queue
			if queue, err = p.point.fullName(m.Destination); err != nil {
				return err
			}
			if given = m.Destination; s.sequence != nil && i > 0 && queue != previous {
				return badArgument("sequence", "a list with sequence numbers goes to one queue")
			}
		}
		if m.QoS == ExactlyOnce && !p.isUnique(s) {
			return unsupported("qos", "qos 2 needs a named producer or a deduplication key").
				advise("Set ProducerConfig.Name, or call SendOnce")
		}
		if m.Delay > 0 && m.Delay == m.headers().delay && queue != m.from().queue && !p.warnedOfDelay.Swap(true) {
			p.point.log.Warn("oms: a received message is delayed again. Set its Delay to 0 to send it on at once", "queue", queue, "delay", m.Delay)
		}
		r := record{queue: queue, start: len(data), partition: -1, delayMS: m.delayMS(), expireMS: millisOf(m.ExpireTime)}
		if data, err = appendRecord(data, m, s.transactionID, maxBody); err != nil {
			return err
		}
		if r.end = len(data); m.Key != "" {
			r.attributes, r.hash = batch.HasKey, batch.Checksum([]byte(m.Key))
		}
		if m.QoS == AtMostOnce {
			r.attributes |= batch.AtMostOnce
		}
		if m.TargetPartition != nil {
			r.partition = int32(*m.TargetPartition)
		}
		if m.Priority != defaultPriority {
			r.priority = uint8(m.priority())
		}
		records = append(records, r)
	}
	if limit := min(p.point.link.Welcome().MaxFrameBytes, batch.MaxRecordBytes); int64(len(data)) > limit {
		return newError(CodeMessageBodyTooLarge, "", "the messages have %d bytes, and the server takes %d at once", len(data), limit).
			advise("Send fewer messages at once")
	}
	s.data, s.records = data, records
	return nil
}

// intercept is the first step of every send.
func (p *Producer) intercept(ctx context.Context, messages []*Message) (passages, error) {
	if slices.Contains(messages, nil) {
		return nil, badArgument("message", "a message is nil")
	}
	if err := p.checkStarted(); err != nil {
		return nil, err
	}
	return p.interceptors.before(ctx, p.point.log, messages)
}

// encodeWhole encodes all messages of a send so that, if they form one batch, they need not be copied again.
func (p *Producer) encodeWhole(s *send, messages []*Message) error {
	size := batch.HeaderBytes + len(sharedHeaders()) + 5
	for _, m := range messages {
		size += len(m.Data) + len(m.Key) + 10 + 24*len(m.Properties)
	}
	var buffer []byte
	if size = min(size, batch.MaxRecordBytes); size >= pooledBytes {
		if used, _ := listBuffers.Get().(*[]byte); used != nil && cap(*used) <= 2*size {
			buffer = *used
		}
	}
	if cap(buffer) < size {
		buffer = make([]byte, 0, size)
	}
	s.data, s.begun = batch.Begin(buffer, sharedHeaders(), len(messages)), true
	return p.encode(s, messages)
}

func (p *Producer) sendAndWait(ctx context.Context, s *send, messages []*Message) ([]SendResult, error) {
	passed, err := p.intercept(ctx, messages)
	var results []SendResult
	if err == nil {
		results, err = p.sendIntercepted(ctx, s, messages)
	}
	passed.after(p.point.log, err)
	return results, err
}

// sendIntercepted sends messages that have passed the interceptors, and waits until they are stored.
func (p *Producer) sendIntercepted(ctx context.Context, s *send, messages []*Message) ([]SendResult, error) {
	if err := p.encodeWhole(s, messages); err != nil {
		return nil, err
	}
	if err := p.await(ctx, s); err != nil {
		return nil, err
	}
	s.stamp(messages)
	return s.results()
}

// await hands an encoded send over, and waits for its end.
func (p *Producer) await(ctx context.Context, s *send) error {
	ctx, cancel := p.point.bound(ctx)
	defer cancel()
	s.done = make(chan struct{})
	p.mu.Lock()
	err := p.accept(ctx, s)
	p.mu.Unlock()
	if err != nil {
		return err
	}
	select {
	case <-s.done:
	case <-ctx.Done():
		p.giveUp(s, ctx.Err())
		<-s.done
	}
	return s.err
}

func (p *Producer) sendAsync(ctx context.Context, s *send, messages []*Message) *Future {
	s.done, s.unawaited = make(chan struct{}), !s.asks
	passed, err := p.intercept(ctx, messages)
	if err == nil {
		err = p.encodeWhole(s, messages)
	}
	for i := range passed {
		passed[i].ctx = p.mark(context.WithoutCancel(passed[i].ctx))
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if s.passages = passed; err == nil {
		err = p.accept(ctx, s)
	}
	if err != nil {
		p.finish(s, err)
	} else if !s.ended {
		s.timer = time.AfterFunc(p.point.timeout, func() { p.giveUp(s, context.DeadlineExceeded) })
	}
	return &Future{s}
}

// accept puts a send into the buffer. One that is larger than the buffer waits until that is empty.
func (p *Producer) accept(ctx context.Context, s *send) error {
	cost := cap(s.data) + sendOverhead + recordOverhead*len(s.records)
	fits := func() bool { return p.run == nil || p.held == 0 || p.held+cost <= p.config.BufferBytes }
	if !fits() || len(p.line) > 0 { // overtaking could starve the first in line, and all behind it
		ctx, cancel := p.point.bound(ctx)
		defer cancel()
		p.hurry++
		p.mu.broadcast()
		p.mu.Unlock()
		fitted := p.line.take(ctx) == nil
		if p.mu.Lock(); fitted {
			fitted = p.mu.until(ctx, fits)
			p.line.give()
		}
		if p.hurry--; !fitted {
			return newError(CodeRequestTimeout, "", "the producer's buffer of %d bytes stayed full, and nothing was sent", p.config.BufferBytes).
				advise("See that the server runs, or send more slowly").because(ctx.Err())
		}
	}
	switch {
	case p.run == nil:
		return closedError("the producer has stopped", "Call Start first")
	case ctx.Err() != nil:
		return public(p.point.link.Unanswered(ctx.Err(), false))
	case len(s.records)+len(s.settlements) == 0:
		p.finish(s, nil)
		return nil
	}
	s.cost, p.live[s] = cost, struct{}{}
	p.held += cost
	p.waiting = append(p.waiting, s)
	p.mu.broadcast()
	return nil
}

func (p *Producer) giveUp(s *send, cause error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.abandon(s, cause)
}

// abandon ends a send without its answer, unless that is just coming.
func (p *Producer) abandon(s *send, cause error) {
	if s.ended {
		return
	}
	f, mayBeStored := s.flight, s.flight != nil
	if f != nil && f.wanted == 1 {
		var inTime bool
		if inTime, mayBeStored = p.point.link.Withdraw(&f.request); !inTime {
			return
		}
		p.retire(f)
	} else if f != nil {
		f.wanted--
	}
	s.abandoned = true
	if !mayBeStored && cause == context.DeadlineExceeded && p.point.link.Up() {
		p.finish(s, newError(CodeRequestTimeout, "", "the server has not answered earlier requests in time, and nothing was sent").because(cause))
		return
	}
	p.finish(s, p.point.link.Unanswered(cause, mayBeStored))
}

// finish ends a send.
func (p *Producer) finish(s *send, err error) {
	if s.ended {
		return
	}
	s.ended, s.err, s.flight = true, public(err), nil
	if failure, _ := s.err.(*Error); failure != nil && failure.Code.Indefinite() && s.sequence != nil && s.taken {
		queue := s.records[0].queue
		p.doubtful[queue] = max(p.doubtful[queue], *s.sequence+int64(len(s.records))-1)
	}
	if p.held -= s.cost; !s.taken {
		s.data, s.records = nil, nil
	}
	if s.timer != nil {
		s.timer.Stop()
	}
	delete(p.live, s)
	for len(p.waiting) > 0 && p.waiting[0].ended {
		p.waiting[0], p.waiting = nil, p.waiting[1:]
	}
	close(s.done)
	p.mu.broadcast()
	if failure, _ := s.err.(*Error); failure != nil && s.unawaited {
		p.failures.add(failure)
	}
	if s.passages != nil {
		p.callbacks++
		go p.report(s)
	}
}

// report runs the application's code after an asynchronous send, so that it cannot hold up the connection.
func (p *Producer) report(s *send) {
	defer func() {
		p.mu.Lock()
		defer p.mu.Unlock()
		p.callbacks--
		p.mu.broadcast()
	}()
	s.passages.after(p.point.log, s.err)
}

// stamp gives stored messages their ids. A received message keeps its own, and its receipt.
func (s *send) stamp(messages []*Message) {
	for i, m := range messages {
		if !m.from().received {
			m.origin, m.index, m.own = s.records[i].origin, s.records[i].index, nil
		}
	}
}

func (s *send) results() ([]SendResult, error) {
	if s.err != nil {
		return nil, s.err
	}
	results := make([]SendResult, len(s.records))
	for i := range s.records {
		r := &s.records[i]
		o, id := r.origin, r.origin.id
		id.Sequence += uint64(r.index)
		results[i] = SendResult{r.queue, o.partition, o.offset(r.index), timeOf(o.storeMS), o.durability, o.duplicate, id}
	}
	return results, nil
}
