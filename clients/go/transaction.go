package oms

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"openmessaging/oms/internal/batch"
	"openmessaging/oms/internal/link"
	"openmessaging/oms/internal/wire"
)

// Transaction collects sends and acknowledgements, which take effect together or not at all. Nothing leaves the
// client before Commit.
type Transaction struct {
	producer *Producer

	mu       sync.Mutex
	send     send
	acks     []*Message
	passages passages
	state    TransactionState
	err      error // of the commit
}

// Begin starts a transaction.
func (p *Producer) Begin() *Transaction { return &Transaction{producer: p} }

func (t *Transaction) checkOpen() error {
	if t.state != TransactionUnknown {
		return badTransaction("the transaction has ended").advise("Begin another")
	}
	return nil
}

// Send adds copies of messages. It does not wait; the context is for interceptors.
func (t *Transaction) Send(ctx context.Context, messages ...*Message) error {
	p := t.producer
	passed, err := p.intercept(ctx, messages)
	t.mu.Lock()
	if err = cmp.Or(t.checkOpen(), err); err == nil {
		err = p.encode(&t.send, messages)
	}
	if err == nil {
		t.passages, passed = append(t.passages, passed...), nil
	}
	t.mu.Unlock()
	passed.after(p.point.log, err)
	return err
}

// Ack adds the acknowledgement of messages that were received through the same access point.
func (t *Transaction) Ack(messages ...*Message) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	if err := t.checkOpen(); err != nil {
		return err
	}
	for _, m := range messages {
		if m == nil || m.from().lease == nil || m.origin.lease.consumer.point != t.producer.point {
			return badReceipt("the message was not received by a consumer of this access point")
		}
	}
	t.acks = append(t.acks, messages...)
	return nil
}

// Commit stores the messages and the acknowledgements, and returns a result for each message. If a lease has ended,
// nothing is stored. Committing again returns the same.
func (t *Transaction) Commit(ctx context.Context) ([]SendResult, error) {
	t.mu.Lock()
	if t.state == TransactionUnknown {
		t.state, t.err = TransactionCommit, t.commit(ctx)
		defer t.passages.after(t.producer.point.log, t.err)
	}
	defer t.mu.Unlock()
	if t.state == TransactionRollback {
		return nil, badTransaction("the transaction was rolled back")
	}
	if t.err != nil {
		return nil, t.err
	}
	return t.send.results()
}

func (t *Transaction) commit(ctx context.Context) error {
	s := &t.send
	places := map[*lease]int{}
	var subscriptions []*link.Subscription
	for _, m := range t.acks {
		l := m.origin.lease
		subscription, err := l.consumer.subscriptionFor(m)
		if err != nil {
			return err
		}
		place, found := places[l]
		if !found {
			place, places[l] = len(places), len(places)
			s.settlements, subscriptions = append(s.settlements, wire.LeaseOf{LeaseID: l.id}), append(subscriptions, subscription)
		}
		s.settlements[place].Offsets = append(s.settlements[place].Offsets, m.Offset())
	}
	for i := range s.settlements {
		each := &s.settlements[i]
		slices.Sort(each.Offsets)
		each.Offsets = slices.Compact(each.Offsets)
		s.uses = append(s.uses, link.Use{Subscription: subscriptions[i], Number: &each.Subscription})
	}
	if err := t.producer.await(ctx, s); err != nil {
		return err
	}
	for _, m := range t.acks {
		m.origin.lease.consumer.committed(m)
	}
	return nil
}

// Rollback drops the transaction, and leaves its received messages unsettled. Rolling back again does nothing, and
// neither does rolling back a commit that was refused. After any other commit it returns an error, so it can be deferred.
func (t *Transaction) Rollback() error {
	t.mu.Lock()
	if t.state == TransactionUnknown {
		t.state = TransactionRollback
		defer t.passages.after(t.producer.point.log, badTransaction("the transaction was rolled back"))
	}
	defer t.mu.Unlock()
	if failure, _ := t.err.(*Error); t.state == TransactionCommit && (failure == nil || failure.Code.Indefinite()) {
		return badTransaction("the transaction was committed, or may have been")
	}
	return nil
}

// TransactionState is the decision about a prepared message.
type TransactionState int

// The decisions.
const (
	TransactionUnknown TransactionState = iota // ask again later
	TransactionCommit
	TransactionRollback
)

// TransactionStateCheckListener decides a prepared message that was neither committed nor rolled back in time. Any
// started producer with the same ProducerID may be asked. An error counts as [TransactionUnknown], and so does a
// rollback of a message whose [TransactionalResult] is still open. Roll back only what is known to have failed: a
// message that no check decides becomes a dead letter.
type TransactionStateCheckListener func(ctx context.Context, m *Message) (TransactionState, error)

// TransactionCheck says when a listener is asked about a prepared message. Fields that are zero have their defaults.
type TransactionCheck struct {
	First    time.Duration // until the first check: 6 seconds
	Interval time.Duration // between checks: 30 seconds
	Limit    int           // checks before it becomes a dead letter: 15
	Expire   time.Duration // until it becomes a dead letter in any case: a day
}

func (c TransactionCheck) wire() wire.TransactionCheck {
	d := wire.DefaultTransactionCheck()
	return wire.TransactionCheck{
		First: cmp.Or(c.First.Seconds(), d.First), Interval: cmp.Or(c.Interval.Seconds(), d.Interval),
		Limit: cmp.Or(int64(c.Limit), d.Limit), Expire: cmp.Or(c.Expire.Seconds(), d.Expire),
	}
}

// TransactionalResult is a prepared message: it is stored, and no consumer gets it before Commit. No check rolls
// it back until Commit or Rollback is called, the result is garbage collected, or the producer stops.
type TransactionalResult struct {
	MessageID, TransactionID string

	point *AccessPoint
	hold  *transactionHold
}

// Prepare stores a message that awaits a decision. If none comes, the producer's CheckListener is asked.
func (p *Producer) Prepare(ctx context.Context, m *Message) (*TransactionalResult, error) {
	if p.config.CheckListener == nil {
		return nil, badTransaction("the producer has no check listener").advise("Set ProducerConfig.CheckListener")
	}
	hold := p.own.begin()
	id := hold.id
	result, err := first(p.sendAndWait(ctx, &send{transactionID: id}, []*Message{m}))
	if err != nil {
		hold.release()
		return nil, err
	}
	if !m.from().received {
		m.ownHeaders().transactionID = id
	}
	return &TransactionalResult{result.MessageID(), id, p.point, hold}, nil
}

// Commit lets consumers get the message. Committing again does nothing.
func (r *TransactionalResult) Commit(ctx context.Context) error {
	defer r.hold.release() // If the call fails, a check must be able to decide the message instead.
	return r.point.call(ctx, &wire.EndTransactionCall{TransactionID: r.TransactionID, Commit: true})
}

// Rollback drops the message. Rolling back again does nothing.
func (r *TransactionalResult) Rollback(ctx context.Context) error {
	defer r.hold.release()
	return r.point.call(ctx, &wire.EndTransactionCall{TransactionID: r.TransactionID})
}

func (p *Producer) preparation(transactionID string, item wire.SendItem) *wire.PrepareCall {
	head := batch.HeadBytes(item.Batch)
	return &wire.PrepareCall{Preparation: wire.Preparation{
		Batch: wire.OutgoingBatch{
			Destination: item.Destination, Partition: item.Partition, Priority: item.Priority, Timing: item.Timing,
			Batch: wire.Batch{Head: item.Batch[:head], Payload: item.Batch[head:], Count: 1},
		},
		TransactionID: transactionID, Producer: p.config.ProducerID, Check: p.config.Check.wire(),
	}}
}

// answerChecks polls for prepared messages that are in doubt, and shows them to the listener.
func (p *Producer) answerChecks(run *producerRun) {
	defer close(run.checking)
	if p.config.CheckListener == nil {
		return
	}
	ctx, times := p.mark(run.ctx), p.config.Check.wire()
	if p.config.ProducerID == sharedProducerID {
		p.point.log.Warn("oms: a producer has a check listener but no ProducerID. It shares its checks with all such " +
			"programs: their listeners can commit its prepared messages, and its own can roll back only those that it " +
			"has prepared itself")
	}

	pause := max(durationOf(min(times.First, times.Interval, 2)/2), 10*time.Millisecond)
	ticker := time.NewTicker(pause)
	defer ticker.Stop()
	for ctx.Err() == nil {
		doubts, err := p.pollChecks(ctx, 16)
		if err == nil && len(doubts) > 0 {
			p.answerAll(ctx, doubts, pause)
			continue
		}
		if err != nil && ctx.Err() == nil {
			p.point.log.Warn("oms: prepared messages cannot be checked", "error", err)
		}
		select {
		case <-ticker.C:
		case <-ctx.Done():
		}
	}
}

// answerAll passes checks to the listener. A slow listener keeps answerChecks from polling, so another goroutine
// renews the holds meanwhile.
func (p *Producer) answerAll(ctx context.Context, doubts []wire.InDoubt, pause time.Duration) {
	answered, stopped := make(chan struct{}), make(chan struct{})
	go func() {
		defer close(stopped)
		p.keepHolds(ctx, pause, answered)
	}()

	for _, doubt := range doubts {
		if err := p.answerCheck(ctx, doubt); err != nil && ctx.Err() == nil {
			p.point.log.Warn("oms: a prepared message stays in doubt", "transaction", doubt.TransactionID, "error", err)
		}
	}

	close(answered)
	<-stopped
}

// keepHolds renews the holds after each pause, until answered is closed.
func (p *Producer) keepHolds(ctx context.Context, pause time.Duration, answered <-chan struct{}) {
	ticker := time.NewTicker(pause)
	defer ticker.Stop()
	for {
		select {
		case <-ticker.C:
		case <-answered:
			return
		}
		if len(p.own.held()) > 0 {
			_, _ = p.pollChecks(ctx, 0) // The next poll of answerChecks reports a failure.
		}
	}
}

// pollChecks tells the server which transactions are open here, and returns up to count checks.
func (p *Producer) pollChecks(ctx context.Context, count int64) ([]wire.InDoubt, error) {
	poll := &wire.PollChecksCall{Producer: p.config.ProducerID, MaxMessages: count, Asker: p.own.asker, Held: p.own.held()}
	err := p.point.call(ctx, poll)
	var refusal *Error
	if !errors.As(err, &refusal) || refusal.Field != "operation" {
		return poll.Result, err
	}

	// Servers up to 0.5.0 do not have poll_checks.
	call := &wire.CheckTransactionsCall{Producer: p.config.ProducerID, MaxMessages: count}
	err = p.point.call(ctx, call)
	return call.Result, err
}

func (p *Producer) answerCheck(ctx context.Context, doubt wire.InDoubt) error {
	m, err := first(decodeDelivery(nil, wire.Delivery{
		Destination: doubt.Destination, Partition: -1, BaseOffset: -1, Data: doubt.Data, Last: wholeBatch,
	}))
	if m == nil || ctx.Err() != nil {
		return err
	}
	m.ownHeaders().transactionID = doubt.TransactionID

	// This must be known before the listener runs. The work may finish just after the listener has found no record.
	mayRollBack := p.own.mayRollBack(doubt.TransactionID, p.config.ProducerID)
	var state TransactionState
	err = contain(p.point.log, "the check listener", func() (err error) {
		state, err = p.config.CheckListener(ctx, m)
		return err
	})
	isDecided := state == TransactionCommit || state == TransactionRollback && mayRollBack
	if err != nil || !isDecided {
		return err
	}

	p.own.release(doubt.TransactionID)
	return p.point.call(ctx, &wire.EndTransactionCall{TransactionID: doubt.TransactionID, Commit: state == TransactionCommit})
}
