package oms

import (
	"context"
	"log/slog"
	"slices"
	"sync"
)

// ProducerInterceptor sees each message of a producer. PreSend is called in the order of adding, and PostSend in
// reverse.
type ProducerInterceptor interface {
	// PreSend may change the message. The context that it returns goes to the later calls for that message. An
	// error refuses the send.
	PreSend(ctx context.Context, m *Message) (context.Context, error)
	// PostSend gets the outcome, if PreSend has succeeded.
	PostSend(ctx context.Context, m *Message, err error)
}

// ConsumerInterceptor sees each message of a consumer, around the listener or before a receive returns. PreReceive
// is called in the order of adding, and PostReceive in reverse.
type ConsumerInterceptor interface {
	// PreReceive may change the message. The context that it returns goes to the later calls for that message, and
	// to a [Listener]. An error nacks the message.
	PreReceive(ctx context.Context, m *Message) (context.Context, error)
	// PostReceive gets the outcome, if PreReceive has succeeded.
	PostReceive(ctx context.Context, m *Message, err error)
}

type interceptor struct {
	pre  func(context.Context, *Message) (context.Context, error)
	post func(context.Context, *Message, error)
}

type interceptors struct {
	mu   sync.Mutex
	list []*interceptor // replaced, never changed
}

func (s *interceptors) add(added *interceptor) (remove func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.list = append(slices.Clip(s.list), added)
	return func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.list = slices.DeleteFunc(slices.Clone(s.list), func(each *interceptor) bool { return each == added })
	}
}

// passage is a message on its way through interceptors.
type passage struct {
	ctx     context.Context
	message *Message
	passed  []*interceptor
}

type passages []passage

// before calls the first hooks, up to the first error. The caller owes the result a call of after, also then.
func (s *interceptors) before(ctx context.Context, log *slog.Logger, messages []*Message) (all passages, err error) {
	s.mu.Lock()
	list := s.list
	s.mu.Unlock()
	if len(list) == 0 {
		return nil, nil
	}
	for _, m := range messages {
		p := passage{ctx: ctx, message: m}
		for i := 0; i < len(list) && err == nil; i++ {
			err = contain(log, "an interceptor", func() error {
				next, err := list[i].pre(p.ctx, m)
				if err == nil {
					if p.passed = list[:i+1]; next != nil {
						p.ctx = next
					}
				}
				return err
			})
		}
		if all = append(all, p); err != nil {
			return all, newError(CodeBadRequest, "interceptor", "an interceptor has refused the message: %v", err).because(err)
		}
	}
	return all, nil
}

func (all passages) after(log *slog.Logger, outcome error) {
	for _, p := range all {
		for _, each := range slices.Backward(p.passed) {
			_ = contain(log, "an interceptor", func() error {
				each.post(p.ctx, p.message, outcome)
				return nil
			})
		}
	}
}
