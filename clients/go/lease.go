package oms

import (
	"cmp"
	"slices"
	"time"

	"openmessaging/oms/internal/wire"
)

// progress is the state of a leased message.
type progress uint8

// The client renews a lease while it has a message in one of the first two states.
const (
	buffered progress = iota
	listening
	handedOut
	acknowledged
	settledOtherwise
)

// lease tracks the messages of one lease. It does no I/O, and its consumer's lock guards it.
type lease struct {
	consumer *consumer
	queue    string
	id       int64
	attempt  int64
	partial  bool // it has messages that are not tracked, so a step must always name offsets

	offsets    []int64
	states     []progress
	open, held int // unsettled messages, and those of them for which it is renewed
	first      int // no message before it is unsettled
	behind     int // no message from it on was started
	unreported bool

	lost              bool // the server has said that it has ended
	length            time.Duration
	deadline, renewAt time.Time
	wanted            time.Time // the deadline that the application asked for
}

func newLease(c *consumer, d wire.Delivery, now time.Time, nowMS int64) *lease {
	left := time.Duration(min(max(d.DeadlineMS-nowMS, 30), maxDelay.Milliseconds())) * time.Millisecond
	// A delivery that was held up has little time left, which must not become the length of its renewals.
	length := max(left, min(cmp.Or(c.config.InvisibleTime, time.Second), time.Second))
	return &lease{
		consumer: c, queue: d.Destination, id: d.LeaseID, attempt: d.Attempt,
		length: length, deadline: now.Add(left), renewAt: now.Add(left / 3),
	}
}

// add tracks the messages of a delivery.
func (l *lease) add(messages []*Message) {
	l.offsets = slices.Grow(l.offsets, len(messages))
	for _, m := range messages {
		m.origin.lease, m.slot = l, int32(len(l.offsets))
		l.offsets = append(l.offsets, m.origin.baseOffset+int64(m.index))
	}
	l.states = append(l.states, make([]progress, len(messages))...)
	l.open += len(messages)
	l.held += len(messages)
}

// set moves a message forward. It never moves one back.
func (l *lease) set(slot int32, to progress) {
	from := l.states[slot]
	if from >= min(to, acknowledged) {
		return
	}
	if l.states[slot] = to; from < handedOut && to >= handedOut {
		l.held--
	}
	if to >= acknowledged {
		l.open--
	}
}

// started returns the entry of a STARTED, unless no message is in progress.
func (l *lease) started() (entry wire.Triple[int64, int64, int64], any bool) {
	for l.first < l.behind && l.states[l.first] >= acknowledged {
		l.first++
	}
	if l.first == l.behind {
		return entry, false
	}
	entry.First, entry.Second, entry.Third = l.id, l.offsets[l.first], l.offsets[l.behind-1]+1
	return entry, true
}
