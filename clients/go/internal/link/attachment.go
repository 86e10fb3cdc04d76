package link

import (
	"context"
	"slices"

	"openmessaging/oms/internal/wire"
)

// Subscriptions and mailboxes end with their connection, so the link opens them again on each.

var errUnsubscribed error = &wire.Failure{
	Code: wire.CodeServiceNotAvailable, Kind: "closed", Reason: "the subscription has ended",
}

// Subscription is a subscription that lasts through reconnects.
type Subscription struct {
	spec   wire.SubscriptionSpec
	conn   *conn // on which number is valid
	number int64
	err    error // why it is not valid on the current one

	cancelled *Request // the last FETCH that was withdrawn after it was written

	holder      LeaseHolder // may be nil
	lastLeaseID int64       // the highest of the last delivery
}

// awaitsCancelled reports whether a withdrawn FETCH may still bring messages. Until those are released, another FETCH
// would get later ones.
func (s *Subscription) awaitsCancelled(c *conn) bool {
	return s.cancelled != nil && c.pending[s.cancelled.number] == s.cancelled
}

// Mailbox is an address for RPC messages that lasts through reconnects.
type Mailbox struct {
	Address string
	// Serves is the queue and the group of a service.
	Serves *wire.Pair[string, string]
	// Receive gets each message. It must not block.
	Receive func(wire.RpcMessage)
}

// restore has a request written before the queue.
func (l *Link) restore(c *conn, r *Request) {
	opened := r.answered
	r.kind, r.Transient, r.undo = wire.KindCall, true, nil
	r.answered = func(c *conn, err error) {
		opened(c, err)
		if code := codeOf(err); code >= wire.CodeServerError || code == wire.CodeRequestTimeout {
			c.fail(err) // it may pass, so start over
			return
		}
		c.restoring--
		l.checkRestored(c)
	}
	c.first = append(c.first, r)
	c.restoring++
}

func (l *Link) subscribing(s *Subscription) *Request {
	call := &wire.SubscribeCall{Spec: s.spec}
	return &Request{
		Body: call,
		answered: func(c *conn, err error) {
			if s.err = err; err == nil {
				s.conn, s.number, s.spec.Update = c, call.Result, false
			}
		},
		undo: func(Answer) {
			_ = l.submit(&Request{Body: &wire.UnsubscribeCall{Subscription: call.Result}, Transient: true})
		},
	}
}

// Subscribe joins a group. If holder is nil, leases are resumed all the same, but nobody hears of a loss.
func (l *Link) Subscribe(ctx context.Context, spec wire.SubscriptionSpec, holder LeaseHolder) (*Subscription, error) {
	if !spec.Broadcast { // such a group ends with its connection, and leaves nothing to resume
		spec.Holder = randomHolder()
	}
	s := &Subscription{spec: spec, holder: holder}
	r := l.subscribing(s)
	opened := r.answered
	r.answered = func(c *conn, err error) {
		if opened(c, err); err == nil {
			l.subscriptions[s] = struct{}{}
		}
	}
	return s, l.Do(ctx, r).Err
}

// Flush waits until the settlements submitted so far are on disk. Unless it is patient, it fails with
// ErrDisconnected instead of waiting for another connection.
func (l *Link) Flush(ctx context.Context, s *Subscription, patient bool) error {
	call := new(wire.FlushCall)
	r := &Request{Body: call, Uses: []Use{{s, &call.Subscription}}, Transient: !patient}
	r.answered = func(_ *conn, err error) {
		if err == nil {
			l.kept = slices.DeleteFunc(l.kept, func(k *Request) bool { return k.Uses[0].Subscription == s && k.order < r.order })
		}
	}
	return l.Do(ctx, r).Err
}

// Unsubscribe leaves a group. It waits for the server while the context and the connection last.
func (l *Link) Unsubscribe(ctx context.Context, s *Subscription) {
	l.mu.Lock()
	delete(l.subscriptions, s)
	l.kept = slices.DeleteFunc(l.kept, func(k *Request) bool { return k.Uses[0].Subscription == s })
	l.mu.Unlock()
	call := new(wire.UnsubscribeCall)
	l.closeOnServer(ctx, &Request{Body: call, Uses: []Use{{s, &call.Subscription}}})
}

// closeOnServer submits a request that is not withdrawn when the context ends, since nothing would repeat it.
func (l *Link) closeOnServer(ctx context.Context, r *Request) {
	done := make(chan struct{})
	r.Transient, r.Done = true, func(Answer) { close(done) }
	if l.Submit(r) == nil {
		select {
		case <-done:
		case <-ctx.Done():
		}
	}
}

// release gives back the deliveries of a FETCH that was withdrawn, ahead of the next FETCH.
func (l *Link) release(s *Subscription, deliveries []wire.Delivery) {
	settle, seen := new(wire.Settle), map[int64]bool{}
	for _, delivery := range deliveries {
		if !seen[delivery.LeaseID] {
			seen[delivery.LeaseID] = true
			settle.Steps = append(settle.Steps, wire.Step{Verb: wire.VerbRelease, LeaseID: delivery.LeaseID})
		}
	}
	if len(settle.Steps) > 0 {
		_ = l.submit(&Request{Body: settle, Uses: []Use{{s, &settle.Subscription}}})
	}
	isNext := func(r *Request) bool { return r.kind == wire.KindFetch && r.Uses[0].Subscription == s }
	if i := slices.IndexFunc(l.queue, isNext); i >= 0 {
		next := l.queue[i]
		l.queue = slices.Delete(l.queue, i, i+1)
		_ = l.submit(next) // the link is not closed while it reads
	}
}

func (l *Link) opening(m *Mailbox) *Request {
	return &Request{
		Body:     &wire.OpenMailboxCall{Address: m.Address, Serves: m.Serves},
		answered: func(*conn, error) {},
		undo: func(Answer) {
			_ = l.submit(&Request{Body: &wire.CloseMailboxCall{Address: m.Address}, Transient: true})
		},
	}
}

// OpenMailbox opens a mailbox.
func (l *Link) OpenMailbox(ctx context.Context, m *Mailbox) error {
	r := l.opening(m)
	r.answered = func(_ *conn, err error) {
		if err == nil {
			l.mailboxes[m.Address] = m
		}
	}
	return l.Do(ctx, r).Err
}

// CloseMailbox closes a mailbox. It waits for the server while the context and the connection last.
func (l *Link) CloseMailbox(ctx context.Context, m *Mailbox) {
	l.mu.Lock()
	delete(l.mailboxes, m.Address)
	l.mu.Unlock()
	l.closeOnServer(ctx, &Request{Body: &wire.CloseMailboxCall{Address: m.Address}})
}
