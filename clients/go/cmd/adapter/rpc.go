package main

import (
	"context"
	"errors"
	"fmt"

	"openmessaging/oms"
)

// responder is a scripted service.
type responder struct {
	*oms.Service
	facts
	behaviour       string
	seen, cancelled journal[string]
}

func (s *responder) handle(ctx context.Context, request *oms.Message) (*oms.Message, error) {
	switch s.seen.add(string(request.Data)); s.behaviour {
	case "nothing":
		return nil, nil
	case "fail":
		return nil, badArgument("", "the service refuses, as it was told to")
	case "crash":
		panic("the service crashes, as it was told to")
	case "hold":
		<-ctx.Done()
		s.cancelled.add(string(request.Data))
		return nil, ctx.Err()
	}
	return &oms.Message{Data: fmt.Appendf(nil, "echo %s", request.Data)}, nil
}

func (s *responder) stream(_ context.Context, request *oms.Message, send func(*oms.Message) error) error {
	s.seen.add(string(request.Data))
	for number := range 5 {
		if err := send(&oms.Message{Data: fmt.Appendf(nil, "%s %d", request.Data, number)}); err != nil {
			return err
		}
	}
	return nil
}

func (r *request) createService() (s *responder, err error) {
	s = &responder{point: r.point(), grace: r.Grace, behaviour: r.Behaviour}
	config := oms.ServiceConfig{Group: r.Group, Concurrency: r.Concurrency}
	if r.Behaviour == "stream" {
		s.Service, err = r.point().CreateStreamService(r.Queue, s.stream, config)
	} else {
		s.Service, err = r.point().CreateService(r.Queue, s.handle, config)
	}
	if err != nil {
		return nil, err
	}
	return s, s.Start(r.ctx)
}

// call performs the operations of request and reply.
func (r *request) call(operation string) (any, error) {
	ctx, cancel := r.limited(10)
	defer cancel()
	switch operation {
	case "createService":
		return r.keep(r.createService())
	case "served":
		s := get[*responder](r, r.Service)
		cancelled := s.cancelled.awaitCount(ctx, r.Cancelled)
		return object{"seen": s.seen.awaitCount(ctx, r.Count), "cancelled": len(cancelled)}, nil
	case "request":
		return r.producer().Request(ctx, r.Message)
	case "requestStream":
		return collect(r.producer().RequestStream(ctx, r.Message))
	case "requestAll":
		replies, err := r.producer().RequestAll(ctx, r.Message)
		if err != nil && !errors.Is(err, oms.ErrTimeout) {
			return nil, err
		}
		messages, codes := []*oms.Message{}, []oms.Code{}
		for _, reply := range replies {
			if failure := (*oms.Error)(nil); errors.As(reply.Err, &failure) {
				codes = append(codes, failure.Code)
			} else {
				messages = append(messages, reply.Message)
			}
		}
		return object{"messages": messages, "errors": codes, "complete": err == nil}, nil
	}
	return nil, errUnknown
}
