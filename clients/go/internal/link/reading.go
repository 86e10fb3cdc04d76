package link

import (
	"errors"
	"fmt"
	"time"

	"openmessaging/oms/internal/wire"
)

// The largest frame that is accepted lies between these, and otherwise is the largest that the server accepts.
const (
	leastFrameLimit = 65 << 20
	mostFrameLimit  = 1 << 30
)

var (
	errGoaway    = errors.New("the server is going away")
	errWrongKind = errors.New("it is of the wrong kind for its request")
)

// resultTrue is the RESULT for which DONE stands.
var resultTrue = wire.Frame{Kind: wire.KindResult, Body: []byte{0x91, 0xc3}}

func (l *Link) readAll(c *conn) error {
	limit := int(min(max(c.welcome.MaxFrameBytes, leastFrameLimit), mostFrameLimit))
	for {
		frame, err := wire.ReadFrame(c.reader, limit)
		if err != nil {
			return err
		}
		l.mu.Lock()
		err = l.handle(c, frame)
		if err == nil && !c.leaving.IsZero() && (len(l.finder.Hosts) > 1 || c.welcome.Cluster != nil) && c.isDrained() {
			err = errGoaway // with nowhere else to go, it stays for the settlements of running listeners
		}
		l.unlock()
		if err != nil {
			return err
		}
	}
}

// isDrained reports whether all requests are answered that a leaving server still answers.
func (c *conn) isDrained() bool {
	for _, r := range c.pending {
		if r.kind != wire.KindFetch {
			return false
		}
	}
	return true
}

// handle takes a frame. An error ends the connection.
func (l *Link) handle(c *conn, frame wire.Frame) error {
	switch frame.Kind {
	case wire.KindPing:
		c.signal(wire.KindPong, frame.Request)
	case wire.KindGoaway:
		if c.leaving.IsZero() {
			c.leaving = time.Now()
			l.up.Store(false)
		}
	case wire.KindRPC:
		var rpc wire.ReplyFrame
		if err := frame.Decode(&rpc); err != nil {
			return fmt.Errorf("an RPC cannot be read: %w", err)
		}
		if m := l.mailboxes[rpc.Address]; m != nil {
			l.outcomes = append(l.outcomes, outcome{done: func(Answer) { m.Receive(rpc.Message) }})
		}
	case wire.KindDone:
		var done wire.Done
		if err := frame.Decode(&done); err != nil {
			return fmt.Errorf("a DONE cannot be read: %w", err)
		}
		for _, number := range done.Requests {
			if err := l.answer(c, wire.Frame{Kind: wire.KindDone, Request: uint32(number)}); err != nil {
				return err
			}
		}
	case wire.KindError:
		if frame.Request == 0 {
			return refusalIn(frame)
		}
		fallthrough
	case wire.KindStored, wire.KindDelivered, wire.KindSettled, wire.KindResult, wire.KindWelcome:
		return l.answer(c, frame)
	}
	return nil
}

func (l *Link) answer(c *conn, frame wire.Frame) error {
	r := c.pending[frame.Request]
	if r == nil {
		return nil
	}
	answer, broken := decodeAnswer(r, frame)
	if isNotLeader(answer.Err) {
		return answer.Err // the request is repeated at the leader
	}
	delete(c.pending, frame.Request)
	if broken != nil {
		// Repeating the request would most likely break the next connection too.
		answer = Answer{Err: &wire.Failure{
			Code:     wire.CodeServerError,
			Kind:     "damaged",
			Reason:   "the server's answer cannot be read, and the request may have been done: " + broken.Error(),
			NextStep: "Look into the server's log",
			Cause:    broken,
		}}
	}
	if answer.NowMS = c.nowMS(); len(answer.Delivered.Deliveries) > 0 {
		c.signal(wire.KindReceived, frame.Request)
		r.Uses[0].Subscription.noteArrival(answer.Delivered.Deliveries)
	}
	if r.state == withdrawn {
		if answer.Err == nil {
			r.undo(answer)
		}
		c.wake() // a FETCH may have waited for this answer
		return broken
	}
	if r.answered != nil {
		r.answered(c, answer.Err)
	}
	if l.finish(r, answer); r.kind == wire.KindSettle && answer.Err == nil {
		l.keep(r)
	}
	return broken
}

// decodeAnswer returns the answer in a frame, or how the frame breaks the protocol.
func decodeAnswer(r *Request, frame wire.Frame) (answer Answer, broken error) {
	if frame.Kind == wire.KindError {
		err := refusalIn(frame)
		var failure *wire.Failure
		if !errors.As(err, &failure) {
			return answer, err
		}
		if operation, ok := r.Body.(wire.Operation); ok && r.attempts > 1 {
			if t := operation.Traits(); t.DoneCode != 0 && t.DoneCode == failure.Code && (t.DoneField == "" || t.DoneField == failure.Field) {
				return answer, nil
			}
		}
		return Answer{Err: failure}, nil
	}
	broken = errWrongKind
	switch body := r.Body.(type) {
	case *wire.Send:
		if frame.Kind == wire.KindDone && body.Asks {
			return answer, nil
		}
		if frame.Kind == wire.KindStored {
			if broken = frame.Decode(&answer.Stored); broken == nil && len(answer.Stored.Placements) != len(body.Items) {
				broken = fmt.Errorf("%d batches have %d placements", len(body.Items), len(answer.Stored.Placements))
			}
		}
	case *wire.Fetch:
		if frame.Kind == wire.KindDelivered {
			broken = frame.Decode(&answer.Delivered)
		}
	case *wire.Settle:
		if frame.Kind == wire.KindDone {
			return answer, nil
		}
		if frame.Kind == wire.KindSettled {
			broken = frame.Decode(&answer.Settled)
			for _, failure := range answer.Settled.Failures {
				if failure.First < 0 || failure.First >= int64(len(body.Steps)) {
					broken = fmt.Errorf("step %d of %d is said to have failed", failure.First, len(body.Steps))
				}
			}
		}
	case wire.Operation:
		if frame.Kind == wire.KindDone {
			frame = resultTrue
		}
		if frame.Kind == wire.KindResult {
			broken = frame.DecodeResult(body)
		}
	}
	return answer, broken
}
