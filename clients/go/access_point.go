package oms

import (
	"cmp"
	"context"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"time"

	"openmessaging/oms/internal/link"
	"openmessaging/oms/internal/wire"
)

// AccessPoint is a connection to a server or a cluster. One is enough for a program. Get it from [Connect].
type AccessPoint struct {
	link       *link.Link
	log        *slog.Logger
	timeout    time.Duration
	attributes map[string]string
	closed     chan struct{}
	producer   *Producer // of Send

	mu        sync.Mutex
	namespace string
	closing   bool
	started   []*lifecycle
}

// Connect opens an access point. The URL is oms://[ACCOUNT@]HOST[:PORT][,HOST...], or the standard's
// oms:oms://[ACCOUNT@]HOST[:PORT][,HOST...]/REGION[:NAMESPACE]. Attributes may follow as ?NAME=VALUE&NAME=VALUE.
//
// Connect fails if no host answers. Later, the access point reconnects without end. The context covers only this call.
func Connect(ctx context.Context, url string, options ...Option) (*AccessPoint, error) {
	at, err := parseURL(url)
	if err != nil {
		return nil, err
	}
	if at.driver != "oms" {
		return nil, newError(CodeCannotBuildAnAccessPoint, "url", "this client has no driver %q", at.driver).
			advise("Connect to `oms serve` with oms://HOST[:PORT]")
	}
	s := &settings{attributes: at.options}
	if at.account != "" {
		s.attributes["ACCOUNT_ID"] = at.account
	}
	for _, option := range options {
		if option != nil {
			option(s)
		}
	}
	s.log = cmp.Or(s.log, slog.Default())
	a := &AccessPoint{
		log: s.log, attributes: maps.Clone(s.attributes), closed: make(chan struct{}),
		namespace: cmp.Or(s.namespace, at.namespace, "default"),
	}
	a.attributes["ACCESS_POINTS"], a.attributes["REGION"] = at.accessPoints, at.region
	delete(a.attributes, "ACCOUNT_KEY")
	a.timeout, err = s.timeout()
	if err = cmp.Or(err, s.checkAttributes(), checkName("namespace", a.namespace)); err != nil {
		return nil, err
	}
	config, err := s.linkConfig(at)
	if err != nil {
		return nil, err
	}
	ctx, cancel := a.bound(ctx)
	defer cancel()
	if a.link, err = link.Open(ctx, config); err != nil {
		return nil, public(err)
	}
	// Nothing can start during Close, when a listener may yet make the first call of Send.
	if a.producer, err = a.CreateProducer(ProducerConfig{ProducerID: "default"}); err == nil {
		err = a.producer.Start(ctx)
	}
	if err != nil {
		a.link.Close()
		return nil, err
	}
	return a, nil
}

// Send sends a message as [Producer.Send] does, with a producer's default settings.
func (a *AccessPoint) Send(ctx context.Context, m *Message) (SendResult, error) {
	if a.producer.State() != Started {
		return SendResult{}, closedError("the access point is closed", "Connect again")
	}
	return a.producer.Send(ctx, m)
}

// Connected reports whether there is a connection now. A silent server is noticed only after three heartbeats.
func (a *AccessPoint) Connected() bool { return a.link.Up() }

// Ping makes a round trip to the server. Without a connection it waits for one until the context ends.
func (a *AccessPoint) Ping(ctx context.Context) error {
	return a.call(ctx, new(wire.ListNamespacesCall))
}

// Close stops all consumers, services and producers as their Stop does, and disconnects. It returns the first of
// their errors. Closing again does nothing.
//
// A listener or handler that calls Close must pass its own context. Close then returns at once, and finishes after
// the listener has returned.
func (a *AccessPoint) Close(ctx context.Context) error {
	if caller := callerIn(ctx); caller != nil && caller.point == a {
		a.later(a.Close)
		return nil
	}
	a.mu.Lock()
	started, again := slices.Clone(a.started), a.closing
	a.closing = true
	a.mu.Unlock()
	if again {
		select {
		case <-a.closed:
		case <-ctx.Done():
		}
		return nil
	}
	defer close(a.closed)
	defer a.link.Close()
	errs := make([]error, len(started))
	for _, sends := range []bool{false, true} { // listeners may need producers to finish
		var stopping sync.WaitGroup
		for i, each := range started {
			if each.sends == sends {
				stopping.Go(func() {
					errs[i] = each.Stop(ctx)
				})
			}
		}
		stopping.Wait()
	}
	return cmp.Or(errs...)
}

// later runs a call that would wait for its own caller.
func (a *AccessPoint) later(call func(context.Context) error) {
	go func() {
		if err := call(context.Background()); err != nil {
			a.log.Error("oms: stopping failed", "error", err)
		}
	}()
}

// Attributes returns a copy of the attributes from the URL and the options, without the key.
func (a *AccessPoint) Attributes() map[string]string { return maps.Clone(a.attributes) }

// Capabilities returns the names of the server's features, such as "transactions".
func (a *AccessPoint) Capabilities() []string { return slices.Clone(a.link.Welcome().Capabilities) }

// MaxBodyBytes returns the size of the largest body that the server takes.
func (a *AccessPoint) MaxBodyBytes() int { return int(min(a.link.Welcome().MaxBodyBytes, 1<<30)) }

// Namespace returns the namespace of bare queue names.
func (a *AccessPoint) Namespace() string {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.namespace
}

func (a *AccessPoint) fullName(queue string) (string, error) { return fullName(queue, a.Namespace()) }

func (a *AccessPoint) fullNames(queues []string) (names []string, err error) {
	names = make([]string, len(queues))
	for i, queue := range queues {
		if names[i], err = a.fullName(queue); err != nil {
			return nil, err
		}
	}
	return names, nil
}

// bound gives a context without a deadline that of the operation timeout.
func (a *AccessPoint) bound(ctx context.Context) (context.Context, context.CancelFunc) {
	if _, has := ctx.Deadline(); has {
		return ctx, func() {}
	}
	return context.WithTimeout(ctx, a.timeout)
}

// call performs an operation, unless checking its arguments has given an error.
func (a *AccessPoint) call(ctx context.Context, operation wire.Operation, checks ...error) error {
	if err := cmp.Or(checks...); err != nil {
		return err
	}
	ctx, cancel := a.bound(ctx)
	defer cancel()
	return public(a.link.Do(ctx, &link.Request{Body: operation}).Err)
}

// submit submits a request, and returns a channel for its first answer.
func (a *AccessPoint) submit(r *link.Request) <-chan link.Answer {
	answers := make(chan link.Answer, 1)
	r.Done = func(answer link.Answer) {
		select {
		case answers <- answer:
		default:
		}
	}
	if err := a.link.Submit(r); err != nil {
		r.Done(link.Answer{Err: err})
	}
	return answers
}
