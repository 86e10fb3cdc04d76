package oms_test

import (
	"bytes"
	"context"
	"errors"
	"net"
	"testing"
	"time"

	"openmessaging/oms"
	"openmessaging/oms/internal/batch"
	"openmessaging/oms/internal/wire"
)

// These tests give the client a server that breaks the protocol.

type raw []byte

func (r raw) Encode(w *wire.Writer) { w.Raw(r) }

func frame(kind wire.Kind, request uint32, body wire.Encoder) []byte {
	var w wire.Writer
	check(w.Frame(kind, request, body, 1<<30))
	return bytes.Join(w.Buffers(), nil)
}

func welcome(heartbeatMS int64) []byte {
	return frame(wire.KindWelcome, 1, wire.Welcome{
		Version: wire.Version, MaxBodyBytes: 1 << 20, MaxFrameBytes: 1 << 24, HeartbeatMS: heartbeatMS, NowMS: time.Now().UnixMilli(),
	})
}

// resultOf answers resume_leases with an empty list, and any other CALL with 1.
func resultOf(call wire.Frame) []byte {
	if bytes.Contains(call.Body, []byte("resume_leases")) {
		return frame(wire.KindResult, call.Request, raw{0x91, 0x90})
	}
	return frame(wire.KindResult, call.Request, raw{0x91, 1})
}

// script is a server that answers frames of one kind as it is told, and any other CALL with resultOf.
func script(t *testing.T, kind wire.Kind, answer func(request uint32) []byte) string {
	return listen(t, func(c net.Conn) {
		for f, err := wire.ReadFrame(c, 1<<24); err == nil; f, err = wire.ReadFrame(c, 1<<24) {
			var b []byte
			switch f.Kind {
			case kind:
				b = answer(f.Request)
			case wire.KindHello:
				b = welcome(60_000)
			case wire.KindCall:
				b = resultOf(f)
			case wire.KindSettle:
				b = frame(wire.KindSettled, f.Request, wire.Settled{})
			}
			if _, err := c.Write(b); err != nil || kind == wire.KindHello {
				return
			}
		}
	})
}

func TestABrokenWelcomeFailsConnect(t *testing.T) {
	t.Parallel()
	for name, answer := range map[string][]byte{
		"nothing":          nil,
		"half a frame":     welcome(1000)[:15],
		"another protocol": []byte("HTTP/1.1 400 Bad Request\r\n\r\n"),
		"a length of 0":    make([]byte, 12),
		"a heartbeat of 0": welcome(0),
		"another kind":     frame(wire.KindPong, 1, nil),
		"a forged count":   frame(wire.KindWelcome, 1, raw{0xdd, 0xff, 0xff, 0xff, 0xff}),
	} {
		t.Run(name, func(t *testing.T) {
			_, err := oms.Connect(ctx, script(t, wire.KindHello, func(uint32) []byte { return answer }))
			wantError(t, err, oms.ErrCannotConnect)
		})
	}
}

func TestABrokenAnswerFailsTheSend(t *testing.T) {
	t.Parallel()
	for name, v := range map[string]struct {
		kind wire.Kind
		body wire.Encoder
	}{
		"another kind":        {wire.KindDelivered, wire.Delivered{}},
		"no body":             {wire.KindStored, nil},
		"no placement":        {wire.KindStored, wire.Stored{}},
		"too many placements": {wire.KindStored, wire.Stored{Placements: make([]wire.Placement, 2)}},
		"a forged count":      {wire.KindStored, raw{0x91, 0xdd, 0xff, 0xff, 0xff, 0xff}},
		"deep nesting":        {wire.KindStored, raw(bytes.Repeat([]byte{0x91}, 1<<20))},
		"an empty error":      {wire.KindError, raw{0x90}},
	} {
		t.Run(name, func(t *testing.T) {
			mq := connect(t, script(t, wire.KindSend, func(request uint32) []byte { return frame(v.kind, request, v.body) }))
			_, err := started(mq.CreateProducer(oms.ProducerConfig{})).Send(ctx, &oms.Message{Destination: "q"})
			wantError(t, err, oms.ErrDamaged)
		})
	}
}

func TestASendWithoutItsAnswerEndsAtItsDeadline(t *testing.T) {
	t.Parallel()
	for name, answer := range map[string][]byte{
		"silence":          nil,
		"another request":  frame(wire.KindStored, 1<<30, wire.Stored{}),
		"an unknown kind":  frame(200, 0, nil),
		"an absurd length": bytes.Repeat([]byte{0xff}, 12),
	} {
		t.Run(name, func(t *testing.T) {
			mq := connect(t, script(t, wire.KindSend, func(uint32) []byte { return answer }))
			brief, cancel := context.WithTimeout(ctx, 200*time.Millisecond)
			defer cancel()
			_, err := started(mq.CreateProducer(oms.ProducerConfig{})).Send(brief, &oms.Message{Destination: "q"})
			if failure := new(oms.Error); !errors.As(err, &failure) || !failure.Code.Retryable() {
				t.Errorf("got %#v", err)
			}
		})
	}
}

func TestABrokenDeliveryFailsTheReceive(t *testing.T) {
	t.Parallel()
	one := func(codec uint8, record ...byte) []byte {
		b := batch.Seal(append(batch.Begin(nil, []byte{0x80}, 1), record...), batch.Header{Count: 1, Attributes: codec})
		return b[:len(b):len(b)]
	}
	good, flipped := one(0, 0x91, 0xc4, 1, 'a'), one(0, 0x91, 0xc4, 1, 'a')
	flipped[len(flipped)-1]++
	for name, d := range map[string]wire.Delivery{
		"a wrong checksum":       {Data: flipped, Last: 1},
		"half a batch":           {Data: good[:20], Last: 1},
		"last beyond the batch":  {Data: good, Last: 1 << 40},
		"first before the batch": {Data: good, First: -1, Last: 1},
		"first after last":       {Data: good, First: 1},
		"zeros for records":      {Data: one(batch.Zstd, make([]byte, 1<<20)...), Last: 1},
	} {
		t.Run(name, func(t *testing.T) {
			d.Destination, d.LeaseID, d.Attempt, d.DeadlineMS = "default://q", 1, 1, time.Now().Add(time.Hour).UnixMilli()
			mq := connect(t, script(t, wire.KindFetch, func(request uint32) []byte {
				return frame(wire.KindDelivered, request, wire.Delivered{Deliveries: []wire.Delivery{d}})
			}))
			_, err := started(mq.CreatePullConsumer(oms.ConsumerConfig{}, "q")).Receive(ctx)
			wantError(t, err, oms.ErrDamaged)
		})
	}
}
