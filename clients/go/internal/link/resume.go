package link

import (
	"cmp"
	"math"
	"math/rand/v2"
	"slices"

	"openmessaging/oms/internal/wire"
)

// LeaseHolder is a consumer's part in resuming leases after a reconnect. Its methods must not block.
type LeaseHolder interface {
	// Held returns the leases that have unsettled messages, and the entries of STARTED for those in progress.
	Held() (ids []int64, started []wire.Triple[int64, int64, int64])
	// Lost gets those of them that have ended on the server.
	Lost(ids []int64)
}

func randomHolder() int64 { return 1 + rand.Int64N(math.MaxInt64) }

// noteArrival records the highest lease id of a FETCH's answer, which must not be empty.
func (s *Subscription) noteArrival(deliveries []wire.Delivery) {
	newest := slices.MaxFunc(deliveries, func(a, b wire.Delivery) int { return cmp.Compare(a.LeaseID, b.LeaseID) })
	s.lastLeaseID = newest.LeaseID
}

// rejoining returns the request that subscribes on a new connection, and then resumes the leases.
// It calls the holder, so the link's lock must not be held.
func (l *Link) rejoining(s *Subscription) *Request {
	subscribe := l.subscribing(s)
	if s.spec.Holder == 0 {
		return subscribe
	}

	resume := resuming(s)
	subscribed := subscribe.answered
	subscribe.answered = func(c *conn, err error) {
		subscribed(c, err)
		if err == nil {
			l.restore(c, resume)
		}
	}
	return subscribe
}

// resuming returns the request that keeps the leases which have arrived, and releases the others.
// Servers up to 0.4 refuse it, and the link then goes on without.
func resuming(s *Subscription) *Request {
	// Ids rise and fetches take turns, so exactly the leases up to the last one have arrived.
	call := &wire.ResumeLeasesCall{KeepUpTo: s.lastLeaseID}
	request := &Request{Body: call, Uses: []Use{{s, &call.Subscription}}, answered: func(*conn, error) {}}
	if s.holder == nil {
		return request
	}

	call.LeaseIds, call.Started = s.holder.Held()
	request.Done = func(answer Answer) {
		if answer.Err == nil {
			s.holder.Lost(call.Result)
		}
	}
	return request
}
