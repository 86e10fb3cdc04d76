package oms

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"openmessaging/oms/internal/link"
	"openmessaging/oms/internal/wire"
)

const (
	fetchBytes = 4 << 20
	fetchWait  = 10 * time.Second
	fetchPause = 20 * time.Millisecond
	// outageTime is how long receives wait for a connection before they fail.
	outageTime = 30 * time.Second
)

// Position is a place in a queue or a stream: [Earliest], [Latest], [AtOffset] or [AtTime].
type Position string

// The ends.
const (
	Earliest Position = "earliest"
	Latest   Position = "latest"
)

// Backoff says when a failed message returns: after Initial × Factor^(deliveries - 1), at most Maximum, varied by
// the fraction Jitter. Fields that are zero have their defaults; a negative Initial or Jitter means none.
type Backoff struct {
	Initial     time.Duration // 1 second
	Factor      float64       // 2
	Maximum     time.Duration // 5 minutes
	Jitter      float64       // 0.1
	MaxDelivery int           // deliveries after which it becomes a dead letter: 16
}

func (b Backoff) wire() wire.Backoff {
	d := wire.DefaultBackoff()
	return wire.Backoff{
		Initial: max(cmp.Or(b.Initial.Seconds(), d.Initial), 0), Factor: cmp.Or(b.Factor, d.Factor),
		Maximum: cmp.Or(b.Maximum.Seconds(), d.Maximum), Jitter: max(cmp.Or(b.Jitter, d.Jitter), 0),
		MaxDelivery: cmp.Or(int64(b.MaxDelivery), d.MaxDelivery),
	}
}

func backoffOf(b wire.Backoff) Backoff {
	return Backoff{cmp.Or(durationOf(b.Initial), -1), b.Factor, durationOf(b.Maximum), cmp.Or(b.Jitter, -1), int(b.MaxDelivery)}
}

// ConsumerConfig holds the settings of a consumer. The zero value is ready for use.
//
// Start, KeyOrder, InvisibleTime, Backoff and Filter belong to the group. An existing group keeps its own, unless
// Update is set: another Filter is refused, and another KeyOrder, InvisibleTime or Backoff is logged.
type ConsumerConfig struct {
	// Group names the consumers that share a queue's messages. The default is the attribute CONSUMER_ID, or "default".
	Group string
	// Start is where a new group begins. The default is [Earliest].
	Start Position
	// KeyOrder gives the group one message of a key at a time.
	KeyOrder bool
	// InvisibleTime is the length of a lease: an unsettled message returns after it. The default is 30 seconds.
	InvisibleTime time.Duration
	// Backoff says when failed messages return, and when they become dead letters.
	Backoff Backoff
	// Filter is an SQL condition on properties and headers. The group gets only messages that meet it.
	Filter string
	// Update replaces the settings of an existing group.
	Update bool
	// Broadcast gives this consumer a group of its own. That group ends with its connection: after a disconnect it
	// begins anew at Start, so messages are repeated or missed.
	Broadcast bool
	// Prefetch is the most messages of a queue that are fetched at once, unless a call asks for more. A slow consumer
	// fetches fewer, which leaves them to others. 0 means the default, 32, and 1 fetches nothing ahead.
	Prefetch int
}

func (c ConsumerConfig) spec(queue string) wire.SubscriptionSpec {
	config := wire.DefaultGroupConfig()
	config.Start, config.InvisibleTime = cmp.Or(string(c.Start), config.Start), cmp.Or(c.InvisibleTime.Seconds(), config.InvisibleTime)
	config.Backoff, config.Filter = c.Backoff.wire(), wire.Optional(c.Filter)
	if c.KeyOrder {
		config.Order = "key"
	}
	if c.Broadcast {
		c.Group += "." + link.RandomID()
	}
	return wire.SubscriptionSpec{Destination: queue, Group: c.Group, Config: config, Broadcast: c.Broadcast, Update: c.Update}
}

// consumer is what pull and push consumers have in common.
type consumer struct {
	lifecycle
	config       ConsumerConfig
	interceptors interceptors
	serves       bool // it belongs to a service
	// changed is called under the lock when a binding's messages, fetch or error have changed.
	changed func(*binding)

	mu       monitor
	queues   map[string]*listener // bound, with nil for a pull consumer
	bindings []*binding           // subscribed
	refused  error                // for the next Flush
}

// binding is a subscription to a queue. The consumer's lock guards it.
type binding struct {
	queue            string
	subscription     *link.Subscription
	leaving          bool // it fetches and hands out nothing
	fetch            *link.Request
	unwanted         *link.Request // a fetch that giveBack was too late to withdraw
	fetched          time.Time
	err              error      // of the last fetch, until it is returned or retried
	failure          error      // the same for a push consumer, until a fetch succeeds
	logged           string     // the text of the failure, once it is in the log
	size             fetchSize  // of a pull consumer
	buffer           []*Message // fetched, and not yet handed out
	leases           map[int64]*lease
	steps            []step
	settled, flushed uint64   // the application's steps that were submitted, and those of them known to be on disk
	begun            int64    // see STARTED in spec/protocol.md
	firstLeft        int      // messages for which that of the first delivery still holds
	unreported       []*lease // for STARTED
	writing          *time.Timer
	renewing         *time.Timer
	renewAt          time.Time
	calls            map[*call]struct{} // running listeners
	busy             map[lane]struct{}
	retrying         *time.Timer
}

func (c *consumer) configure(a *AccessPoint, what string, config ConsumerConfig) error {
	config.Group, config.Prefetch = cmp.Or(config.Group, a.attributes["CONSUMER_ID"], "default"), cmp.Or(config.Prefetch, 32)
	if config.Prefetch < 0 {
		return badArgument("prefetch", "Prefetch is negative")
	}
	if d := config.InvisibleTime; d != 0 && d < time.Millisecond {
		return badArgument("invisible_time", "InvisibleTime is %v, not at least 1ms", d).
			advise("Give it a unit, as in 30 * time.Second")
	}
	c.config, c.queues = config, map[string]*listener{}
	c.init(a, what, c.open, c.close)
	return checkName("group", config.Group)
}

func (c *consumer) open(ctx context.Context) error { return c.subscribe(ctx, c.BoundQueues()) }

func (c *consumer) close(ctx context.Context) error {
	c.mu.Lock()
	bindings := slices.Clone(c.bindings)
	c.mu.Unlock()
	return c.unsubscribe(ctx, bindings)
}

// subscribe subscribes to all queues that have no binding yet, or after an error to none.
func (c *consumer) subscribe(ctx context.Context, queues []string) error {
	var added []*binding
	for _, queue := range queues {
		c.mu.Lock()
		exists := c.binding(queue) != nil
		c.mu.Unlock()
		if exists {
			continue
		}
		spec := c.config.spec(queue)
		b := &binding{
			queue: queue, leaving: true, firstLeft: c.config.Prefetch,
			leases: map[int64]*lease{}, calls: map[*call]struct{}{}, busy: map[lane]struct{}{},
		}
		subscription, err := c.point.link.Subscribe(ctx, spec, leaseHolder{c, b})
		if err != nil {
			_ = c.unsubscribe(ctx, added) // they have had no messages
			return public(err)
		}
		c.warnOfIgnored(ctx, spec)
		c.mu.Lock()
		b.subscription = subscription
		added, c.bindings = append(added, b), append(c.bindings, b)
		c.mu.Unlock()
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, b := range added {
		b.leaving = false
		c.changed(b)
	}
	return nil
}

// warnOfIgnored logs the settings that were asked for, and that the group has otherwise.
func (c *consumer) warnOfIgnored(ctx context.Context, spec wire.SubscriptionSpec) {
	if spec.Update || spec.Broadcast || c.serves || ignored(spec.Config, wire.DefaultGroupConfig()) == nil {
		return
	}
	group := &wire.DescribeGroupCall{Queue: spec.Destination, Group: spec.Group}
	if c.point.call(ctx, group) != nil { // the right to receive may not include this
		return
	}
	if settings := ignored(spec.Config, group.Result.Config); settings != nil {
		c.point.log.Warn("oms: the group exists and keeps its settings. Set Update, or for KeyOrder take another group",
			append([]any{"queue", spec.Destination, "group", spec.Group}, settings...)...)
	}
}

// ignored returns, as attributes for the log, the settings that are neither the default nor those of a group.
func ignored(asked, kept wire.GroupConfig) (settings []any) {
	compare := func(name string, asked, kept, usual any) {
		if asked != kept && asked != usual {
			settings = append(settings, name, fmt.Sprintf("%+v, not %+v", kept, asked))
		}
	}
	usual := wire.DefaultGroupConfig()
	compare("order", asked.Order, kept.Order, usual.Order)
	compare("invisible_time", asked.InvisibleTime, kept.InvisibleTime, usual.InvisibleTime)
	compare("backoff", asked.Backoff, kept.Backoff, usual.Backoff)
	return settings
}

func (c *consumer) unsubscribe(ctx context.Context, bindings []*binding) error {
	c.mu.Lock()
	for _, b := range bindings {
		b.leaving = true
		c.giveBack(b)
	}
	c.mu.broadcast()
	err := c.awaitListeners(ctx, bindings)
	for _, b := range bindings {
		c.write(b)
		c.bindings = slices.DeleteFunc(c.bindings, func(each *binding) bool { return each == b })
		for _, timer := range []*time.Timer{b.renewing, b.retrying} {
			if timer != nil {
				timer.Stop()
			}
		}
		clear(b.leases)
	}
	c.mu.Unlock()
	if err != nil { // a deferred Close drops its error
		c.point.log.Warn("oms: stopping could not wait", "error", err)
	}
	ctx, cancel := c.point.parting(ctx)
	defer cancel()
	for _, b := range bindings {
		// Without settlements there is no reason to wait for a server that is down.
		c.mu.Lock()
		unflushed := b.settled > b.flushed
		c.mu.Unlock()
		if failure := c.point.link.Flush(ctx, b.subscription, unflushed); unflushed {
			err = cmp.Or(err, public(failure))
		}
		c.point.link.Unsubscribe(ctx, b.subscription)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.refused != nil && len(c.bindings) == 0 {
		c.point.log.Warn("oms: a settlement was refused", "error", c.refused)
		c.refused = nil
	}
	return err
}

func (c *consumer) binding(queue string) *binding {
	for _, b := range c.bindings {
		if b.queue == queue {
			return b
		}
	}
	return nil
}

// namesToBind refuses patterns, which would otherwise create and wait on a queue with a star in its name.
func (a *AccessPoint) namesToBind(queues []string) ([]string, error) {
	for _, queue := range queues {
		if strings.Contains(queue, "*") {
			return nil, unsupported("queue", "%q is a pattern of queue names", queue).advise("Name each queue")
		}
	}
	return a.fullNames(queues)
}

func (c *consumer) bind(ctx context.Context, to *listener, queues []string) error {
	names, err := c.point.namesToBind(queues)
	if err != nil {
		return err
	}
	ctx, cancel := c.point.bound(ctx)
	defer cancel()
	if err := c.turn.take(ctx); err != nil {
		return err
	}
	defer c.turn.give()
	c.mu.Lock()
	before := maps.Clone(c.queues)
	for _, name := range names {
		c.queues[name] = to
	}
	c.mu.Unlock()
	if c.State() == Started {
		err = c.subscribe(ctx, names)
	}
	if err != nil {
		c.mu.Lock()
		c.queues = before
		c.mu.Unlock()
	}
	return err
}

// UnbindQueue stops receiving from queues. It does for them what Stop does, and their messages cannot be settled
// afterwards. A listener that calls it must pass its own context, and it then finishes after the listener has returned.
func (c *consumer) UnbindQueue(ctx context.Context, queues ...string) error {
	names, err := c.point.fullNames(queues)
	if err != nil {
		return err
	}
	if callerIn(ctx) == &c.lifecycle {
		c.mu.Lock()
		defer c.mu.Unlock()
		for _, b := range c.bindings {
			b.leaving = b.leaving || slices.Contains(names, b.queue)
		}
		c.point.later(func(ctx context.Context) error { return c.UnbindQueue(ctx, names...) })
		return nil
	}
	if err := c.turn.take(ctx); err != nil {
		return err
	}
	defer c.turn.give()
	c.mu.Lock()
	var bindings []*binding
	for _, name := range names {
		if b := c.binding(name); b != nil && !slices.Contains(bindings, b) {
			bindings = append(bindings, b)
		}
		delete(c.queues, name)
	}
	c.mu.Unlock()
	return c.unsubscribe(ctx, bindings)
}

// BoundQueues returns the full names of the bound queues, sorted.
func (c *consumer) BoundQueues() []string {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.Sorted(maps.Keys(c.queues))
}

// AddInterceptor adds an interceptor, and returns a function that removes it.
// A nil interceptor is ignored.
func (c *consumer) AddInterceptor(i ConsumerInterceptor) (remove func()) {
	if i == nil {
		return func() {}
	}
	return c.interceptors.add(&interceptor{i.PreReceive, i.PostReceive})
}

// startFetch asks for messages, unless that has been done.
func (c *consumer) startFetch(b *binding, count int, wait time.Duration) {
	if b.fetch != nil || b.leaving || b.err != nil {
		return
	}
	c.writeSteps(b) // they may free the messages that are next
	body := &wire.Fetch{MaxMessages: int64(min(count, 1<<20)), MaxBytes: fetchBytes, WaitMS: wait.Milliseconds()}
	request := &link.Request{Body: body, Uses: []link.Use{{Subscription: b.subscription, Number: &body.Subscription}}}
	request.Done = func(answer link.Answer) { c.arrive(b, request, answer) }
	if b.err = public(c.point.link.Submit(request)); b.err == nil {
		b.fetch, b.fetched = request, time.Now()
	}
}

// arrive takes the answer to a fetch.
func (c *consumer) arrive(b *binding, request *link.Request, answer link.Answer) {
	deliveries := answer.Delivered.Deliveries
	var messages []*Message
	ends, damaged, err := make([]int, len(deliveries)), map[int64]bool{}, public(answer.Err)
	var memory unpacked
	for i, delivery := range deliveries {
		var failure error
		if messages, failure = memory.decode(messages, delivery); failure != nil {
			err, damaged[delivery.LeaseID] = cmp.Or(err, failure), true
		}
		ends[i] = len(messages)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if b.fetch == request {
		c.endFetch(b, len(messages) > 0 || err != nil)
	}
	b.err = err
	b.noteBegun(answer.Delivered.Begun, len(messages), int(request.Body.(*wire.Fetch).MaxMessages))
	start, now, leases := 0, time.Now(), map[int64]*lease{}
	if b.size.brought, b.size.came = len(messages), now; err == nil {
		b.failure, b.logged = nil, ""
	}
	for i, delivery := range deliveries {
		l := leases[delivery.LeaseID]
		if l == nil {
			l = newLease(c, delivery, now, answer.NowMS)
			l.partial, leases[l.id] = damaged[l.id], l
		}
		l.add(messages[start:ends[i]])
		start = ends[i]
	}
	for _, l := range leases {
		if l.open > 0 {
			b.leases[l.id] = l
			c.renewBy(b, l.renewAt)
		} else if !l.partial { // all its messages were removed
			c.addStep(b, step{wire.Step{Verb: wire.VerbAck, LeaseID: l.id}, l})
		}
	}
	if len(b.buffer) == 0 {
		b.buffer = messages
	} else {
		b.buffer = append(b.buffer, messages...)
	}
	if b.leaving || b.unwanted == request {
		c.giveBack(b)
	}
	c.changed(b)
}

// noteBegun takes a delivery's begun. The server is strictest with the first, in case a message crashes the process.
// Fetches begin small, so that holds for all that one of the full size would have brought.
func (b *binding) noteBegun(begun int64, brought, asked int) {
	if b.firstLeft <= 0 {
		b.begun = cmp.Or(begun, b.begun)
		return
	}
	if b.begun, b.firstLeft = max(begun, b.begun), b.firstLeft-brought; 0 < brought && brought < asked {
		b.firstLeft = 0
	}
}

// endFetch allows the next fetch. After an empty answer that came too early it pauses, so that a server that does
// not wait cannot make the consumer spin.
func (c *consumer) endFetch(b *binding, fruitful bool) {
	wait := time.Duration(b.fetch.Body.(*wire.Fetch).WaitMS) * time.Millisecond
	pause := min(wait/2, fetchPause) - time.Since(b.fetched)
	if fruitful || pause <= 0 {
		b.fetch = nil
		return
	}
	time.AfterFunc(pause, func() {
		c.mu.Lock()
		defer c.mu.Unlock()
		b.fetch = nil
		c.changed(b)
	})
}

func (c *consumer) withdrawFetch(b *binding) {
	if b.fetch != nil {
		if inTime, _ := c.point.link.Withdraw(b.fetch); inTime {
			b.fetch = nil
		}
	}
}

// giveBack releases the messages that the application has not got.
func (c *consumer) giveBack(b *binding) {
	c.withdrawFetch(b)
	b.unwanted = b.fetch // its messages would overtake those that are released here
	for _, m := range b.buffer {
		c.settle(b, m.origin.lease, m.slot, wire.Step{Verb: wire.VerbRelease})
	}
	b.buffer = nil
	c.writeSteps(b)
}

// dropExpired drops the buffered messages whose lease is lost or has run out, since another consumer may have them.
// It does nothing unless one of the first is among them.
func (c *consumer) dropExpired(b *binding, first int) {
	now := time.Now()
	var valid *lease
	expired := func(m *Message) bool {
		l := m.origin.lease
		if l != valid && (l.lost || now.After(l.deadline)) {
			c.drop(b, m)
			return true
		}
		valid = l
		return false
	}
	if slices.ContainsFunc(b.buffer[:min(first, len(b.buffer))], expired) {
		b.buffer = slices.DeleteFunc(b.buffer, expired)
	}
}

// drop gives up a buffered message. The server does not count its own downtime, so it may still keep the lease.
func (c *consumer) drop(b *binding, m *Message) {
	l := m.origin.lease
	if l.lost || b.leases[l.id] != l { // a group that began anew may have used the id again
		l.set(m.slot, handedOut)
		return
	}
	c.settle(b, l, m.slot, wire.Step{Verb: wire.VerbRelease})
}
