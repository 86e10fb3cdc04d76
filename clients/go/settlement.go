package oms

import (
	"cmp"
	"context"
	"encoding/base64"
	"slices"
	"strings"
	"time"

	"github.com/tinylib/msgp/msgp"

	"openmessaging/oms/internal/link"
	"openmessaging/oms/internal/wire"
)

const (
	// writeDelay lets settlements share a frame.
	writeDelay = 2 * time.Millisecond
	// handOverTime limits the waits for the server before the application gets a message.
	handOverTime   = 5 * time.Second
	maxReasonBytes = 1024
	// maxSettleTime is the server's limit. A nack that it refused would be covered by a later ack of the whole lease.
	maxSettleTime = 366 * 24 * time.Hour
)

// step is a step of a SETTLE, with its lease.
type step struct {
	wire.Step
	lease *lease
}

func badReceipt(reason string) *Error { return badArgument("receipt", "%s", reason) }

func cut(text string, bytes int) string {
	text = strings.ToValidUTF8(text, "?")
	return strings.ToValidUTF8(text[:min(len(text), bytes)], "")
}

// Receipt returns a text with which any consumer of the group can settle the message, see
// [PullConsumer.FromReceipt]. It is "" unless a group has delivered the message.
func (m *Message) Receipt() string {
	o := m.from()
	if o.lease == nil {
		return ""
	}
	b := msgp.AppendString(msgp.AppendString(msgp.AppendArrayHeader(nil, 6), m.ID()), o.queue)
	for _, number := range []int64{int64(o.partition), m.Offset(), int64(o.attempt), o.lease.id} {
		b = wire.AppendInt(b, number)
	}
	return base64.RawURLEncoding.EncodeToString(b)
}

// FromReceipt returns a message without content that stands for a [Message.Receipt], so that it can be settled.
func (c *consumer) FromReceipt(receipt string) (*Message, error) {
	b, err := base64.RawURLEncoding.DecodeString(receipt)
	r := wire.NewReader(b)
	fields, id := r.Array(), r.Text()
	o := &origin{queue: r.Text(), partition: int(r.Int()), baseOffset: r.Int(), attempt: int(r.Int()), received: true}
	leaseID := r.Int()
	if err != nil || r.End() != nil || fields != 6 || o.baseOffset < 0 {
		invalid := badReceipt("the string is not a receipt")
		invalid.Kind = ErrBadArgument
		return nil, invalid
	}
	m := &Message{Destination: o.queue, origin: o, own: &ownHeaders{id: id}}
	c.mu.Lock()
	defer c.mu.Unlock()
	if b := c.binding(o.queue); b != nil && b.leases[leaseID] != nil {
		if slot := slices.Index(b.leases[leaseID].offsets, o.baseOffset); slot >= 0 {
			o.lease, m.slot = b.leases[leaseID], int32(slot)
			return m, nil
		}
	}
	(&lease{consumer: c, queue: o.queue, id: leaseID, partial: true}).add([]*Message{m})
	o.lease.set(0, handedOut)
	return m, nil
}

// Ack acknowledges messages: they are done. Like all settlements it does not wait for the server, and Flush
// reports if it came too late. Acknowledging twice does nothing.
func (c *consumer) Ack(messages ...*Message) error {
	return c.settleAll(wire.Step{Verb: wire.VerbAck}, messages...)
}

// Nack fails a message. It returns after the group's back-off, or becomes a dead letter with this reason.
func (c *consumer) Nack(m *Message, reason string) error {
	return c.settleAll(wire.Step{Verb: wire.VerbNack, Reason: cut(reason, maxReasonBytes)}, m)
}

// NackWithDelay is Nack with a delay of its own, of at most 366 days.
func (c *consumer) NackWithDelay(m *Message, delay time.Duration, reason string) error {
	if delay < 0 || delay > maxSettleTime {
		return badArgument("delay", "the delay is %v, not from 0 to 366 days", delay)
	}
	seconds := delay.Seconds()
	return c.settleAll(wire.Step{Verb: wire.VerbNack, Seconds: &seconds, Reason: cut(reason, maxReasonBytes)}, m)
}

// Reject makes a message a dead letter now.
func (c *consumer) Reject(m *Message, reason string) error {
	return c.settleAll(wire.Step{Verb: wire.VerbReject, Reason: cut(reason, maxReasonBytes)}, m)
}

// Extend lets a message's lease end after d from now, at most 366 days. That applies to all messages that share
// the lease.
func (c *consumer) Extend(m *Message, d time.Duration) error {
	if d <= 0 || d > maxSettleTime {
		return badArgument("seconds", "the extension is %v, but must be above 0 and at most 366 days", d)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	b, err := c.bindingFor(m, wire.VerbExtend)
	if err == nil {
		m.origin.lease.wanted = time.Now().Add(d)
		c.extend(b, m.origin.lease, d)
		c.write(b)
	}
	return err
}

// Ack acknowledges the message, as its consumer's [PullConsumer.Ack] does.
func (m *Message) Ack() error { return m.settle(wire.VerbAck, "") }

// Nack fails the message, as its consumer's [PullConsumer.Nack] does.
func (m *Message) Nack(reason string) error { return m.settle(wire.VerbNack, reason) }

// Reject makes the message a dead letter now.
func (m *Message) Reject(reason string) error { return m.settle(wire.VerbReject, reason) }

func (m *Message) settle(verb int64, reason string) error {
	if m == nil || m.from().lease == nil {
		return badArgument("message", "no group has delivered the message").advise("Settle only what a pull or push consumer has received")
	}
	return m.origin.lease.consumer.settleAll(wire.Step{Verb: verb, Reason: cut(reason, maxReasonBytes)}, m)
}

// Flush waits until earlier settlements are on the server's disk. It returns, once, the error of an
// acknowledgement or rejection that came too late, [ErrLeaseExpired]: that message is delivered again.
func (c *consumer) Flush(ctx context.Context) error {
	ctx, cancel := c.point.bound(ctx)
	defer cancel()
	c.mu.Lock()
	bindings := slices.Clone(c.bindings)
	for _, b := range bindings {
		c.writeSteps(b)
	}
	c.mu.Unlock()
	for _, b := range bindings {
		c.mu.Lock()
		settled := b.settled
		c.mu.Unlock()
		if err := c.point.link.Flush(ctx, b.subscription, true); err != nil {
			return public(err)
		}
		c.mu.Lock()
		b.flushed = max(b.flushed, settled)
		c.mu.Unlock()
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	err := c.refused
	c.refused = nil
	return err
}

// bindingFor returns the binding through which a message can be settled.
func (c *consumer) bindingFor(m *Message, verb int64) (*binding, error) {
	if m == nil || m.from().lease == nil || m.origin.lease.consumer != c {
		return nil, badReceipt("the message was not delivered to this consumer").advise("See FromReceipt")
	}
	l := m.origin.lease
	b := c.binding(l.queue)
	switch state := l.states[m.slot]; {
	case b == nil && !c.isActive():
		return nil, c.checkStarted()
	case b == nil:
		return nil, badReceipt("the consumer is not bound to " + l.queue)
	case state == settledOtherwise, state == acknowledged && verb != wire.VerbAck:
		return nil, badReceipt("the message is settled already")
	}
	return b, nil
}

// settleAll settles all messages, or after an error none.
func (c *consumer) settleAll(how wire.Step, messages ...*Message) (err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, m := range messages {
		if _, err := c.bindingFor(m, how.Verb); err != nil {
			return err
		}
	}
	var b *binding
	for _, m := range messages {
		if l := m.origin.lease; b == nil || b.queue != l.queue {
			b = c.binding(l.queue)
		}
		c.settle(b, m.origin.lease, m.slot, how)
	}
	return nil
}

// settle settles a message, unless it is settled.
func (c *consumer) settle(b *binding, l *lease, slot int32, how wire.Step) {
	if l.states[slot] >= acknowledged {
		return
	}
	if how.Verb == wire.VerbAck {
		l.set(slot, acknowledged)
	} else {
		l.set(slot, settledOtherwise)
	}
	if n := len(b.steps) - 1; n < 0 || b.steps[n].lease != l || b.steps[n].Verb != how.Verb ||
		b.steps[n].Seconds != how.Seconds || b.steps[n].Reason != how.Reason {
		how.LeaseID = l.id
		c.addStep(b, step{how, l})
	}
	last := &b.steps[len(b.steps)-1]
	if last.Offsets = append(last.Offsets, l.offsets[slot]); l.open == 0 {
		if !l.partial {
			last.Offsets = nil
		}
		b.forget(l)
	}
}

func (b *binding) forget(l *lease) {
	if b.leases[l.id] == l {
		delete(b.leases, l.id)
	}
}

func (c *consumer) addStep(b *binding, s step) {
	b.steps = append(b.steps, s)
	c.writeSoon(b)
}

func (c *consumer) writeSoon(b *binding) {
	if b.writing == nil {
		b.writing = time.AfterFunc(writeDelay, func() {
			c.mu.Lock()
			defer c.mu.Unlock()
			b.writing = nil
			c.write(b)
		})
	}
}

// write submits the pending steps, and then STARTED. It returns a channel that tells when that is written, or nil.
func (c *consumer) write(b *binding) <-chan link.Answer {
	c.writeSteps(b)
	body := new(wire.Started)
	for _, l := range b.unreported {
		l.unreported = false
		if entry, any := l.started(); any {
			body.Leases = append(body.Leases, entry)
		}
	}
	if b.unreported = nil; len(body.Leases) == 0 {
		return nil
	}
	return c.point.submit(&link.Request{Body: body, Transient: true})
}

func settleRequest(b *binding, steps []wire.Step) *link.Request {
	body := &wire.Settle{Steps: steps}
	return &link.Request{Body: body, Uses: []link.Use{{Subscription: b.subscription, Number: &body.Subscription}}}
}

func (c *consumer) writeSteps(b *binding) {
	for steps := range slices.Chunk(b.steps, 256) { // so that even long reasons fit a frame
		plain := make([]wire.Step, len(steps))
		for i, each := range steps {
			if plain[i] = each.Step; each.Verb != wire.VerbExtend && each.Verb != wire.VerbRelease {
				b.settled++
			}
		}
		request, sent, answered := settleRequest(b, plain), time.Now(), false
		request.Done = func(answer link.Answer) {
			c.mu.Lock()
			defer c.mu.Unlock()
			if !answered { // a later answer is to a repeat of what the server had confirmed
				answered = true
				c.judge(b, steps, sent, answer)
			}
		}
		if err := c.point.link.Submit(request); err != nil {
			c.refused = cmp.Or(c.refused, public(err))
		}
	}
	b.steps = nil
}

// judge takes the answer to a SETTLE.
func (c *consumer) judge(b *binding, steps []step, sent time.Time, answer link.Answer) {
	refusals := map[int]*wire.Failure{}
	for _, failure := range answer.Settled.Failures {
		refusals[int(failure.First)] = failure.Second.Failure()
	}
	now := time.Now()
	for i, each := range steps {
		refusal, l := refusals[i], each.lease
		switch {
		case answer.Err != nil:
			if each.Verb != wire.VerbRelease {
				c.refused = cmp.Or(c.refused, public(answer.Err))
			}
		case refusal == nil:
			if each.Verb == wire.VerbExtend {
				l.deadline = sent.Add(durationOf(*each.Seconds))
			}
		case refusal.Field != "receipt" && refusal.Field != "returned":
			c.refused = cmp.Or(c.refused, public(refusal))
		case each.Verb == wire.VerbExtend:
			if l.open > 0 {
				l.deadline, l.lost = sent, true
			}
		case answer.Repeated && refusal.Field == "receipt" && (l.deadline.IsZero() || now.Before(l.deadline)):
			// The first attempt has succeeded.
		case each.Verb == wire.VerbAck || each.Verb == wire.VerbReject:
			c.refused = cmp.Or(c.refused, public(refusal))
		}
	}
}

func (c *consumer) extend(b *binding, l *lease, d time.Duration) {
	seconds := d.Seconds()
	l.renewAt = time.Now().Add(min(d, cmp.Or(l.length, d)) / 3)
	c.addStep(b, step{wire.Step{Verb: wire.VerbExtend, LeaseID: l.id, Seconds: &seconds}, l})
	c.renewBy(b, l.renewAt)
}

// renewBy has renew run no later than at a time.
func (c *consumer) renewBy(b *binding, at time.Time) {
	if !b.renewAt.IsZero() && !at.Before(b.renewAt) {
		return
	}
	if b.renewAt = at; b.renewing == nil {
		b.renewing = time.AfterFunc(time.Until(at), func() { c.renew(b) })
	} else {
		b.renewing.Reset(time.Until(at))
	}
}

// renew extends the leases that are due, and forgets those that have run out.
func (c *consumer) renew(b *binding) {
	c.mu.Lock()
	defer c.mu.Unlock()
	now := time.Now()
	b.renewAt = time.Time{}
	c.dropExpired(b, len(b.buffer))
	for _, l := range b.leases {
		switch {
		case l.lost, l.held == 0 && now.After(l.deadline): // for a running listener, only the server's word counts
			b.forget(l)
		case l.held == 0:
			c.renewBy(b, l.deadline.Add(time.Second))
		case now.Add(l.length / 12).Before(l.renewAt): // those that are nearly due share the frame
			c.renewBy(b, l.renewAt)
		default:
			c.extend(b, l, max(l.length, l.wanted.Sub(now)))
		}
	}
	c.writeSteps(b)
	c.changed(b)
}

// handOver moves messages from a buffer to the application. It returns nil, or a function that the caller must run
// without the lock, and whose result the application gets instead.
func (c *consumer) handOver(b *binding, messages []*Message, to progress) func() []*Message {
	var once []*Message
	var steps []wire.Step
	urgent := false
	for _, m := range messages {
		l := m.origin.lease
		l.set(m.slot, to)
		if m.QoS == AtMostOnce {
			once, steps = append(once, m), append(steps, wire.Step{Verb: wire.VerbAck, LeaseID: l.id, Offsets: []int64{l.offsets[m.slot]}})
			if l.set(m.slot, acknowledged); l.open == 0 {
				b.forget(l)
			}
		}
		if l.behind = max(l.behind, int(m.slot)+1); b.begun > 0 && !l.unreported {
			l.unreported, b.unreported = true, append(b.unreported, l)
			c.writeSoon(b)
		}
		urgent = urgent || b.begun > 1 || b.begun == 1 && l.attempt > 1
	}
	if !urgent && once == nil {
		return nil
	}
	var settled <-chan link.Answer
	if once != nil {
		c.writeSteps(b)
		settled = c.point.submit(settleRequest(b, steps))
	}
	written := c.write(b)
	return func() []*Message {
		ctx, cancel := context.WithTimeout(context.Background(), handOverTime)
		defer cancel()
		if written != nil {
			select {
			case <-written:
			case <-ctx.Done():
			}
		}
		if once == nil {
			return messages
		}
		late := c.confirmOnce(ctx, b, once, settled)
		return slices.DeleteFunc(messages, func(m *Message) bool { return late[m] })
	}
}

// confirmOnce waits until the acknowledgements of messages with qos 1 are on disk, and returns those for which that
// is not certain.
func (c *consumer) confirmOnce(ctx context.Context, b *binding, once []*Message, settled <-chan link.Answer) map[*Message]bool {
	answer := link.Answer{Err: c.point.link.Flush(ctx, b.subscription, true)}
	if answer.Err == nil {
		select {
		case answer = <-settled:
		case <-ctx.Done():
			answer.Err = ctx.Err()
		}
	}
	late := map[*Message]bool{}
	for _, failure := range answer.Settled.Failures {
		late[once[failure.First]] = true
	}
	if answer.Err != nil {
		c.point.log.Warn("oms: messages with qos 1 were dropped", "queue", b.queue, "count", len(once), "error", answer.Err)
		for _, m := range once {
			late[m] = true
		}
	}
	return late
}

// subscriptionFor returns the subscription through which a transaction acknowledges a message.
func (c *consumer) subscriptionFor(m *Message) (*link.Subscription, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	b, err := c.bindingFor(m, wire.VerbNack) // an earlier acknowledgement would not be part of the transaction
	if err != nil {
		return nil, err
	}
	return b.subscription, nil
}

// committed notes that a transaction has acknowledged a message.
func (c *consumer) committed(m *Message) {
	c.mu.Lock()
	defer c.mu.Unlock()
	l := m.origin.lease
	l.set(m.slot, acknowledged)
	if b := c.binding(l.queue); b != nil && l.open == 0 {
		b.forget(l)
	}
}
