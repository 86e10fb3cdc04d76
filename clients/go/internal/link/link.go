// Package link keeps one logical connection to a server or a cluster. It finds the leader, reconnects, restores
// subscriptions and mailboxes, and repeats unanswered requests in their first order.
package link

import (
	"cmp"
	"context"
	"crypto/rand"
	"crypto/tls"
	"encoding/hex"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	mathrand "math/rand/v2"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"openmessaging/oms/internal/wire"
)

const (
	firstPause = 20 * time.Millisecond
	lastPause  = 2 * time.Second
)

// Config describes the server and the client.
type Config struct {
	Hosts                             []string // HOST:PORT
	Account, Region, Software, Client string
	// Key and TLS are called for each connection. TLS is nil for plain TCP.
	Key    func(context.Context) (string, error)
	TLS    func() (*tls.Config, error)
	Logger *slog.Logger
}

// Link is the connection. Callers may hold their own locks while they call it: it never calls back from
// Submit or Withdraw, nor with its lock held.
type Link struct {
	finder  finder
	welcome atomic.Pointer[wire.Welcome]
	up      atomic.Bool
	cancel  context.CancelFunc
	ended   chan struct{}

	mu            sync.Mutex
	conn          *conn // nil between connections
	closed        bool
	order         uint64
	queue         []*Request // not written to conn
	kept          []*Request // see keep
	subscriptions map[*Subscription]struct{}
	mailboxes     map[string]*Mailbox
	downSince     time.Time
	trouble       error // why there is no connection
	outcomes      []outcome
}

// RandomID returns 32 hexadecimal digits that nobody can guess.
func RandomID() string {
	var b [16]byte
	rand.Read(b[:]) // It never returns an error.
	return hex.EncodeToString(b[:])
}

// Open connects. It waits for an election, but not for hosts that do not answer.
func Open(ctx context.Context, config Config) (*Link, error) {
	l := &Link{
		finder:        finder{Config: config, judge: judge{hosts: config.Hosts}, channel: RandomID()},
		ended:         make(chan struct{}),
		subscriptions: map[*Subscription]struct{}{},
		mailboxes:     map[string]*Mailbox{},
	}
	key, err := config.Key(ctx)
	for again := err == nil; again; {
		var c *conn
		if c, err = l.finder.find(ctx, key); err == nil {
			var life context.Context
			life, l.cancel = context.WithCancel(context.Background())
			l.attach(c)
			go l.run(life, c, key)
			return l, nil
		}
		again = isNotLeader(err) && sleep(ctx, firstPause)
	}
	if codeOf(err) == 0 {
		err = &wire.Failure{
			Code:     wire.CodeCannotBuildAnAccessPoint,
			Reason:   "cannot connect: " + oneLine(err),
			NextStep: "Check the URL, and that `oms serve` runs there",
			Cause:    err,
		}
	}
	if failure := (*wire.Failure)(nil); errors.As(err, &failure) && ctx.Err() != nil {
		failure.Cause = errors.Join(failure.Cause, ctx.Err())
	}
	return nil, err
}

func oneLine(err error) string { return strings.ReplaceAll(err.Error(), "\n", "; ") }

// Welcome returns the latest server's WELCOME.
func (l *Link) Welcome() *wire.Welcome { return l.welcome.Load() }

// Up reports whether requests are being written.
func (l *Link) Up() bool { return l.up.Load() }

// Outage returns an error if the key is refused, or if there has been no connection for some time.
func (l *Link) Outage(tolerated time.Duration) error {
	if l.Up() {
		return nil
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	switch {
	case codeOf(l.trouble) == wire.CodeUnauthorized:
		return l.trouble
	case l.trouble != nil && time.Since(l.downSince) > tolerated:
		return l.unanswered(nil, false)
	}
	return nil
}

// Close disconnects, fails all requests, and waits for the link's goroutines.
func (l *Link) Close() {
	l.cancel()
	<-l.ended
}

func (l *Link) run(ctx context.Context, c *conn, key string) {
	defer close(l.ended)
	log, pause := l.finder.Logger, firstPause
	for c != nil {
		err := l.serve(ctx, c)
		l.detach(c, err)
		if ctx.Err() != nil {
			break
		}
		log.Warn("oms: the connection was lost", "address", c.address, "error", err)
		if time.Since(c.welcomed) > lastPause { // else a server that drops every connection would be flooded
			pause = firstPause
		}
		if c, key = l.reconnect(ctx, err, key, &pause); c != nil {
			log.Info("oms: connected again", "address", c.address)
			l.attach(c)
		}
	}
	l.mu.Lock()
	l.closed = true
	l.failQueued(ErrClosed)
	l.unlock()
}

// reconnect tries until it has a connection, which it returns with its key, or until the context ends.
func (l *Link) reconnect(ctx context.Context, last error, lastKey string, pause *time.Duration) (*conn, string) {
	for sleep(ctx, *pause/2+mathrand.N(*pause/2)) {
		*pause = min(2**pause, lastPause)
		key, err := l.finder.Key(ctx)
		if err == nil {
			if codeOf(last) == wire.CodeUnauthorized && key == lastKey && !l.isAsked() {
				continue
			}
			var c *conn
			if c, err = l.finder.find(ctx, key); err == nil {
				return c, key
			}
		}
		if ctx.Err() != nil {
			break
		}
		if err.Error() != last.Error() {
			l.finder.Logger.Warn("oms: cannot connect", "error", oneLine(err))
		}
		last, lastKey = err, key
		l.mu.Lock()
		if l.trouble = err; codeOf(err) == wire.CodeUnauthorized {
			l.failQueued(err)
		}
		l.unlock()
	}
	return nil, ""
}

// isAsked reports whether a caller waits, which justifies trying a refused key again.
func (l *Link) isAsked() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return slices.ContainsFunc(l.queue, func(r *Request) bool { return r.kind == wire.KindSend || r.kind == wire.KindCall })
}

func (l *Link) failQueued(err error) {
	for _, r := range l.queue {
		switch {
		case !r.confirmed.IsZero():
		case r.attempts > 0 && (r.kind == wire.KindSend || r.kind == wire.KindCall):
			l.finish(r, Answer{Err: l.unanswered(err, true)})
		default:
			l.finish(r, Answer{Err: err})
		}
	}
	l.queue = nil
}

// attach makes c the connection. The queue waits until subscriptions and mailboxes are restored.
func (l *Link) attach(c *conn) {
	l.mu.Lock()
	welcome := c.welcome
	l.welcome.Store(&welcome)
	l.conn = c
	subscriptions := slices.Collect(maps.Keys(l.subscriptions))
	l.mu.Unlock()

	// Nothing is read or written before c is served, so the subscriptions do not change meanwhile.
	var rejoins []*Request
	for _, s := range subscriptions {
		rejoins = append(rejoins, l.rejoining(s))
	}

	l.mu.Lock()
	defer l.mu.Unlock()
	for _, r := range rejoins {
		l.restore(c, r)
	}
	for _, m := range l.mailboxes {
		l.restore(c, l.opening(m))
	}
	l.checkRestored(c)
}

func (l *Link) checkRestored(c *conn) {
	if c.restoring == 0 && c.leaving.IsZero() {
		l.trouble = nil
		l.up.Store(true)
	}
	c.wake()
}

// detach puts the unanswered requests of a connection that has ended back into the queue.
func (l *Link) detach(c *conn, cause error) {
	l.mu.Lock()
	defer l.unlock()
	if l.trouble == nil {
		l.downSince = time.Now()
	}
	l.conn, l.trouble = nil, cause
	l.up.Store(false)
	l.forgetSynced(c.lastHeard())
	all := slices.Concat(l.kept, l.queue)
	for _, r := range c.pending {
		all = append(all, r)
	}
	slices.SortFunc(all, func(a, b *Request) int { return cmp.Compare(a.order, b.order) })
	l.kept, l.queue = nil, nil
	for _, r := range all {
		operation, isCall := r.Body.(wire.Operation)
		switch {
		case r.state == withdrawn:
		case r.Transient:
			l.finish(r, Answer{Err: ErrDisconnected})
		case isCall && r.attempts > 0 && !operation.Traits().Repeatable:
			l.finish(r, Answer{Err: l.unanswered(cause, true)})
		default:
			r.state = queued
			l.queue = append(l.queue, r)
		}
	}
}

// Unanswered returns the error for a request that was given up. cause may be nil.
func (l *Link) Unanswered(cause error, mayBeDone bool) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.unanswered(cause, mayBeDone)
}

func (l *Link) unanswered(cause error, mayBeDone bool) error {
	failure := &wire.Failure{
		Code:     wire.CodeServiceNotAvailable,
		Reason:   "the request was not sent",
		NextStep: "Try again",
		Cause:    cause,
	}
	if mayBeDone {
		failure.Code, failure.Reason = wire.CodeRequestTimeout, "the server has not answered, and may have done the request"
		failure.NextStep = "Try again if doing it twice does no harm"
	} else if isNotLeader(l.trouble) {
		failure.Kind = "not_leader"
	}
	if cause != nil && cause != l.trouble {
		failure.Reason += fmt.Sprintf(" (%v)", cause)
	}
	if l.trouble != nil {
		failure.Reason += "; there is no connection: " + oneLine(l.trouble)
	}
	return failure
}
