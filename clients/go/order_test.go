package oms_test

import (
	"context"
	"net"
	"testing"
	"time"

	"openmessaging/oms"
	"openmessaging/oms/internal/wire"
)

func TestAFetchWaitsForTheAnswerToACancelledOne(t *testing.T) {
	t.Parallel()
	for _, outcome := range []string{"delivered", "refused", "disconnected"} {
		t.Run(outcome, func(t *testing.T) {
			peers, frames := make(chan net.Conn, 8), make(chan wire.Frame, 64)
			mq := connect(t, listen(t, func(c net.Conn) {
				peers <- c
				for f, err := wire.ReadFrame(c, 1<<24); err == nil; f, err = wire.ReadFrame(c, 1<<24) {
					switch f.Kind {
					case wire.KindHello:
						_, _ = c.Write(welcome(600_000))
					case wire.KindCall:
						_, _ = c.Write(resultOf(f))
					default:
						frames <- f
					}
				}
			}))
			expect := func(kind wire.Kind) (f wire.Frame) {
				t.Helper()
				select {
				case f = <-frames:
				case <-time.After(patience):
				}
				if f.Kind != kind {
					t.Fatalf("got a frame of kind %d, want %d", f.Kind, kind)
				}
				return f
			}
			consumer := push(mq, oms.ConsumerConfig{}, "q", func(context.Context, *oms.Message) error { return nil })
			peer, first := <-peers, expect(wire.KindFetch).Request
			check(consumer.Suspend(0))
			check(consumer.Resume())
			expect(wire.KindCancel)
			push(mq, oms.ConsumerConfig{}, "other", func(context.Context, *oms.Message) error { return nil })
			expect(wire.KindFetch) // other subscriptions do not wait
			switch outcome {
			case "delivered":
				must(peer.Write(frame(wire.KindDelivered, first, wire.Delivered{Deliveries: []wire.Delivery{{LeaseID: 4}}})))
				expect(wire.KindReceived)
				expect(wire.KindSettle)
			case "refused":
				must(peer.Write(frame(wire.KindError, first, wire.Refusal{Code: wire.CodeRequestTimeout})))
			case "disconnected":
				check(peer.Close())
				expect(wire.KindFetch)
			}
			expect(wire.KindFetch)
		})
	}
}
