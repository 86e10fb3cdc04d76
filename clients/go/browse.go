package oms

import (
	"cmp"
	"context"
	"errors"
	"iter"
	"maps"
	"slices"
	"time"

	"openmessaging/oms/internal/link"
	"openmessaging/oms/internal/wire"
)

// redriveGroup is the group of a dead-letter queue that marks the messages that were sent back.
const redriveGroup = "redrive"

// Browse returns an iterator of the messages that a queue has now, from a position on, partition by partition. It
// moves no group, and ends after an error.
func (r *ResourceManager) Browse(ctx context.Context, queue string, from Position) iter.Seq2[*Message, error] {
	return func(yield func(*Message, error) bool) {
		info, err := r.DescribeQueue(ctx, queue)
		if err == nil {
			err = r.scan(ctx, info.Name, info.Offsets, from, func(m *Message) bool { return yield(m, nil) })
		}
		if err != nil {
			yield(nil, err)
		}
	}
}

// scan shows the messages in a range of each partition to visit, until that returns false.
func (r *ResourceManager) scan(ctx context.Context, queue string, ranges []OffsetRange, from Position, visit func(*Message) bool) error {
	for partition, bounds := range ranges {
		c := cursor{point: r.point, queue: queue, partition: int64(partition)}
		if err := c.seek(ctx, from, bounds); err != nil {
			return err
		}
		for c.offset < bounds.Next {
			m, err := c.peek(ctx, 0)
			if err != nil {
				return err
			}
			if m == nil || m.Offset() >= bounds.Next {
				break
			}
			if c.pass(m); !visit(m) {
				return nil
			}
		}
	}
	return nil
}

// Peek returns up to limit messages that a group would get next, without leasing them.
func (r *ResourceManager) Peek(ctx context.Context, queue, group string, limit int) ([]*Message, error) {
	name, err := r.groupQueue(queue, group)
	call := &wire.PeekCall{Queue: name, Group: group, MaxMessages: int64(limit), MaxBytes: 4 * fetchBytes}
	if err := r.point.call(ctx, call, err); err != nil {
		return nil, err
	}
	return decodeDeliveries(call.Result)
}

// Table returns the newest message of each key of a queue, without those whose body is empty.
func (r *ResourceManager) Table(ctx context.Context, queue string) (map[string]*Message, error) {
	name, err := r.point.fullName(queue)
	view := &wire.OpenViewCall{Destination: name}
	if err := r.point.call(ctx, view, err); err != nil {
		return nil, err
	}
	// It need not wait, since a view that is not renewed ends by itself.
	defer r.point.submit(&link.Request{Body: &wire.CloseViewCall{ViewID: view.Result.ID}, Transient: true})
	table, renewed := map[string]*Message{}, time.Now()
	renew := func() error { return r.point.call(ctx, &wire.RenewViewCall{ViewID: view.Result.ID}) }
	var lapsed error
	err = r.scan(ctx, name, mapList(view.Result.Offsets, rangeOf), Earliest, func(m *Message) bool {
		if old := table[m.Key]; m.Key != "" && (old == nil || old.Partition() == m.Partition() || !m.StoreTime().Before(old.StoreTime())) {
			table[m.Key] = m
		}
		if time.Since(renewed) > time.Second {
			lapsed, renewed = renew(), time.Now()
		}
		return lapsed == nil
	})
	if err = cmp.Or(err, lapsed); err == nil {
		err = renew() // which shows that the view has lasted
	}
	if err != nil {
		return nil, err
	}
	maps.DeleteFunc(table, func(_ string, m *Message) bool { return len(m.Data) == 0 })
	return table, nil
}

// CopyQueue has the server copy the messages that a queue has now to another, and waits until that is done.
func (r *ResourceManager) CopyQueue(ctx context.Context, source, target string) error {
	info, err := r.DescribeQueue(ctx, source)
	target, invalid := r.point.fullName(target)
	begin := &wire.BeginCopyCall{Name: "copy-" + link.RandomID(), Source: info.Name, Target: target, Keep: true}
	for _, each := range info.Offsets {
		begin.Bounds = append(begin.Bounds, wire.Pair[int64, int64]{First: each.First, Second: each.Next})
	}
	if err := r.point.call(ctx, begin, err, invalid); err != nil {
		return err
	}
	for state := begin.Result; err == nil && !slices.EqualFunc(state.Positions, state.Ends, func(at, end int64) bool { return at >= end }); {
		advance := &wire.AdvanceCopyCall{Name: begin.Name, MaxMessages: 10 * readCount}
		err = r.point.call(ctx, advance)
		state = advance.Result
	}
	ctx, cancel := r.point.parting(ctx)
	defer cancel()
	return cmp.Or(err, r.point.call(ctx, &wire.EndCopyCall{Name: begin.Name}))
}

// DeadLetters returns up to limit dead letters of a group that were not sent back. Their properties, such as
// "dead-letter.reason", say what happened.
func (r *ResourceManager) DeadLetters(ctx context.Context, queue, group string, limit int) ([]*Message, error) {
	info, err := r.DescribeGroup(ctx, queue, group)
	if err != nil {
		return nil, err
	}
	letters, err := r.Peek(ctx, info.DeadLetterQueue, redriveGroup, limit)
	if !errors.Is(err, ErrNotFound) {
		return letters, err
	}
	for m, err := range r.Browse(ctx, info.DeadLetterQueue, Earliest) {
		if errors.Is(err, ErrNotFound) || len(letters) >= limit {
			break
		} else if err != nil {
			return nil, err
		}
		letters = append(letters, m)
	}
	return letters, nil
}

// Redrive sends the dead letters of a group back to it, and returns how many. One that was sent back 3 times stays.
func (r *ResourceManager) Redrive(ctx context.Context, queue, group string) (moved int, err error) {
	a := r.point
	info, err := r.DescribeGroup(ctx, queue, group)
	if err != nil {
		return 0, err
	}
	if _, err := r.DescribeQueue(ctx, info.DeadLetterQueue); errors.Is(err, ErrNotFound) {
		return 0, nil
	}
	config := ConsumerConfig{Group: redriveGroup, Update: true, InvisibleTime: time.Hour, Backoff: Backoff{MaxDelivery: 1_000_000}}
	bounded, cancel := a.bound(ctx)
	defer cancel()
	b := new(binding)
	if b.subscription, err = a.link.Subscribe(bounded, config.spec(info.DeadLetterQueue), nil); err != nil {
		return 0, public(err)
	}
	var releases []wire.Step // only at the end, or those that stayed would be fetched again
	defer func() {
		ctx, cancel := a.parting(ctx)
		defer cancel()
		if len(releases) > 0 {
			a.submit(settleRequest(b, releases))
		}
		err = cmp.Or(err, public(a.link.Flush(ctx, b.subscription, false)))
		a.link.Unsubscribe(ctx, b.subscription)
	}()
	do := func(body wire.Encoder, number *int64) link.Answer {
		ctx, cancel := a.bound(ctx)
		defer cancel()
		return a.link.Do(ctx, &link.Request{Body: body, Uses: []link.Use{{Subscription: b.subscription, Number: number}}})
	}
	// Messages that fail again meanwhile are left for the next call.
	backlog, err := r.DescribeGroup(ctx, info.DeadLetterQueue, redriveGroup)
	for left := backlog.Lag; left > 0; {
		fetch := &wire.Fetch{MaxMessages: min(left, readCount), MaxBytes: fetchBytes}
		answer := do(fetch, &fetch.Subscription)
		messages, err := decodeDeliveries(answer.Delivered.Deliveries)
		var leases []int64
		for _, d := range answer.Delivered.Deliveries {
			if !slices.Contains(leases, d.LeaseID) {
				leases, releases = append(leases, d.LeaseID), append(releases, wire.Step{Verb: wire.VerbRelease, LeaseID: d.LeaseID})
			}
		}
		if err = cmp.Or(public(answer.Err), err); err != nil || len(leases) == 0 {
			return moved, err
		}
		stayed := 0
		for _, id := range leases {
			move := &wire.MoveCall{LeaseID: id, MaxRedrives: 3}
			if err := do(move, &move.Subscription).Err; err != nil {
				return moved, public(err)
			}
			stayed += len(move.Result)
		}
		moved, left = moved+len(messages)-stayed, left-int64(max(len(messages), 1))
	}
	return moved, err
}
