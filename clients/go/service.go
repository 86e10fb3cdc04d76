package oms

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"strings"
	"time"

	"openmessaging/oms/internal/link"
	"openmessaging/oms/internal/wire"
)

const (
	creditTime     = time.Minute
	maxErrorBytes  = 8 << 10
	maxEarlyCancel = 4096
)

// Handler answers a request. A nil reply is an empty one, and a reply needs no Destination. An error goes to the
// requester: with its code if it is an [*Error], and otherwise, as a panic does, with [CodeServerError]. The context
// ends when the requester gives up.
type Handler func(ctx context.Context, request *Message) (*Message, error)

// StreamHandler answers a request with any number of replies. send waits while the requester lags, and must not be
// called concurrently or after the handler has returned.
type StreamHandler func(ctx context.Context, request *Message, send func(*Message) error) error

// ServiceConfig holds the settings of a service. The zero value is ready for use.
type ServiceConfig struct {
	// Group names the services that share the requests. The default is the attribute CONSUMER_ID, or "default".
	Group string
	// Concurrency is how many requests are handled at once. The default is 32.
	Concurrency int
}

// Service answers the requests that are sent to a queue.
type Service struct {
	lifecycle
	consumer *PushConsumer
	mailbox  link.Mailbox
	handle   Handler // or
	stream   StreamHandler

	mu               monitor
	working          map[string]*work
	cancelled, older map[string]bool // requests that have not come yet, in two generations
	requests, errors int64
}

// work is a request that is being handled.
type work struct {
	id, replyTo string
	window      int64
	cancel      context.CancelFunc
	sent        int64
	read        int64 // the service's lock guards it
}

// CreateService returns a service that is not started yet.
func (a *AccessPoint) CreateService(queue string, handler Handler, config ServiceConfig) (*Service, error) {
	return a.createService(&Service{handle: handler}, queue, config)
}

// CreateStreamService returns a service for [Producer.RequestStream] that is not started yet.
func (a *AccessPoint) CreateStreamService(queue string, handler StreamHandler, config ServiceConfig) (*Service, error) {
	return a.createService(&Service{stream: handler}, queue, config)
}

func (a *AccessPoint) createService(s *Service, queue string, config ServiceConfig) (*Service, error) {
	if s.handle == nil && s.stream == nil {
		return nil, badArgument("handler", "the handler is nil")
	}
	queue, err := a.fullName(queue)
	if err != nil {
		return nil, err
	}
	s.consumer, err = a.CreatePushConsumer(PushConfig{
		Group: config.Group, InvisibleTime: 10 * time.Second, Backoff: Backoff{MaxDelivery: 3}, Prefetch: 1,
		Concurrency:   cmp.Or(config.Concurrency, defaultCalls),
		MaxProcessing: maxDelay, // the requester decides
	})
	if err != nil {
		return nil, err
	}
	s.consumer.serves = true
	s.consumer.queues[queue] = &listener{s.serve, 1}
	s.mailbox = link.Mailbox{Address: link.RandomID(), Serves: &wire.Pair[string, string]{First: queue, Second: s.consumer.config.Group}, Receive: s.receive}
	s.working, s.cancelled = map[string]*work{}, map[string]bool{}
	s.init(a, "service", s.open, s.close)
	return s, nil
}

func (s *Service) open(ctx context.Context) error {
	if err := s.consumer.Start(ctx); err != nil {
		return err
	}
	err := s.point.link.OpenMailbox(ctx, &s.mailbox)
	if err != nil {
		_ = s.consumer.Stop(ctx) // the first error says more
	}
	return err
}

func (s *Service) close(ctx context.Context) error {
	err := s.consumer.Stop(ctx) // running handlers need the mailbox
	ctx, cancel := s.point.parting(ctx)
	defer cancel()
	s.point.link.CloseMailbox(ctx, &s.mailbox)
	return err
}

// Err returns why the service gets no requests, or nil. See [PushConsumer.Err].
func (s *Service) Err() error { return cmp.Or(s.checkStarted(), s.consumer.Err()) }

// isRepeatable reports whether a message may be handled again although a handler has begun with it.
func isRepeatable(request *Message) bool {
	return request.Properties[replyToProperty] == nil || request.Properties[idempotentProperty] == true
}

func (s *Service) receive(message wire.RpcMessage) {
	s.mu.Lock()
	defer s.mu.Unlock()
	switch w := s.working[message.CorrelationID]; {
	case message.Kind == wire.RPCPing:
		counters := &Message{Data: fmt.Appendf(nil, `{"requests":%d,"errors":%d}`, s.requests, s.errors)}
		if post, err := s.reply(&work{id: message.CorrelationID, replyTo: message.Source}, wire.RPCAnswer, counters); err == nil {
			s.point.submit(&link.Request{Body: post, Transient: true})
		}
	case message.Kind == wire.RPCCredit && w != nil:
		w.read = max(w.read, message.Sequence)
		s.mu.broadcast()
	case message.Kind == wire.RPCCancel && w != nil:
		w.cancel()
	case message.Kind == wire.RPCCancel && len(message.CorrelationID) <= maxHeaderBytes:
		if len(s.cancelled) == maxEarlyCancel {
			s.cancelled, s.older = map[string]bool{}, s.cancelled
		}
		s.cancelled[message.CorrelationID] = true
	}
}

// serve is the listener. If it fails, the request is delivered again.
func (s *Service) serve(life context.Context, one []*Message) error {
	request := one[0]
	if _, kept := request.Properties[keptProperty]; kept {
		return s.consumer.Reject(request, "the service is written in Go, whose client lacks durable calls")
	}
	ctx, cancel := context.WithCancel(s.mark(life))
	defer cancel()
	w := &work{id: request.CorrelationID, cancel: cancel}
	w.replyTo, _ = request.Properties[replyToProperty].(string)
	w.window, _ = request.Properties[windowProperty].(int64)
	idempotent, _ := request.Properties[idempotentProperty].(bool)
	maps.DeleteFunc(request.Properties, func(name string, _ any) bool { return strings.HasPrefix(name, "rpc.") })
	if w.replyTo == "" {
		_, err := s.call(ctx, request, func(*Message) error { return nil })
		return err
	}
	deadline := request.ExpireTime
	if !deadline.IsZero() && time.Now().After(deadline) || !s.enter(w) {
		return nil
	}
	if !deadline.IsZero() && w.window <= 0 { // a stream may outlast the wait for its first reply
		ctx, cancel = context.WithDeadline(ctx, deadline)
		defer cancel()
	}
	var post *wire.PostCall
	var err error
	defer func() { s.exit(w, err != nil) }()
	if request.DeliveryCount() > 1 && !idempotent {
		err = newError(CodeServiceNotAvailable, "", "a service has failed while it had the request, and may have handled it")
	} else {
		post, err = s.answer(ctx, w, request)
	}
	if err != nil && ctx.Err() != nil {
		return life.Err() // nobody waits, unless it is the service that has given up
	}
	if err != nil {
		failure := public(err).(*Error)
		text := failure.Reason // with what the handler has wrapped around an Error
		if inner := (*Error)(nil); errors.As(err, &inner) {
			failure = inner
		}
		post, _ = s.reply(w, wire.RPCError, &Message{
			Data:       []byte(cut(text, min(maxErrorBytes, s.point.MaxBodyBytes()))),
			Properties: map[string]any{codeProperty: int64(failure.Code), kindProperty: cut(string(failure.complete().Kind), maxNameBytes)},
		})
	}
	// The link keeps the order, so the reply is written before the acknowledgement. Its confirmation comes late.
	return s.point.link.Submit(&link.Request{Body: post})
}

// enter registers work, unless it was cancelled.
func (s *Service) enter(w *work) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.cancelled[w.id] || s.older[w.id] {
		return false
	}
	s.working[w.id] = w
	s.requests++
	return true
}

func (s *Service) exit(w *work, failed bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.working[w.id] == w {
		delete(s.working, w.id)
	}
	if failed {
		s.errors++
	}
}

func (s *Service) call(ctx context.Context, request *Message, send func(*Message) error) (reply *Message, err error) {
	err = contain(s.point.log, "the handler", func() (err error) {
		if s.stream != nil {
			return s.stream(ctx, request, send)
		}
		reply, err = s.handle(ctx, request)
		return err
	})
	return reply, err
}

// answer calls the handler, and returns the last post.
func (s *Service) answer(ctx context.Context, w *work, request *Message) (*wire.PostCall, error) {
	if s.stream != nil && w.window <= 0 {
		return nil, newError(CodeBadRequest, "", "the service answers with a stream, and the request asks for one reply")
	}
	reply, err := s.call(ctx, request, func(item *Message) error { return s.sendItem(ctx, w, item) })
	switch {
	case err != nil:
		return nil, err
	case s.stream != nil:
		return s.reply(w, wire.RPCEnd, nil)
	}
	return s.reply(w, wire.RPCAnswer, reply)
}

func (s *Service) sendItem(ctx context.Context, w *work, item *Message) error {
	post, err := s.reply(w, wire.RPCItem, item)
	if err != nil {
		return err
	}
	patient, cancel := context.WithTimeout(ctx, creditTime)
	defer cancel()
	s.mu.Lock()
	s.mu.until(patient, func() bool { return w.sent-w.read < w.window })
	s.mu.Unlock()
	if patient.Err() != nil {
		return newError(CodeRequestTimeout, "", "the requester does not read the replies").because(patient.Err())
	}
	w.sent++
	return public(s.point.link.Submit(&link.Request{Body: post, Done: func(answer link.Answer) {
		if answer.Err == nil && !post.Result { // the requester is gone
			w.cancel()
		}
	}}))
}

func (s *Service) reply(w *work, kind int64, m *Message) (_ *wire.PostCall, err error) {
	message := wire.RpcMessage{Kind: kind, CorrelationID: w.id, Sequence: w.sent, Source: s.mailbox.Address, Group: s.mailbox.Serves.Second}
	if kind != wire.RPCEnd {
		message.Record, err = appendRecord(nil, cmp.Or(m, new(Message)), "", s.point.MaxBodyBytes())
	}
	return &wire.PostCall{Address: w.replyTo, Message: message}, err
}
