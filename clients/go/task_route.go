package oms

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/hex"
	"encoding/json"
	"errors"
	"slices"
	"sync"
	"time"

	"openmessaging/oms/internal/wire"
)

// This file asks the server what a task declares, and has it enqueue the jobs that a send cannot.

const (
	// routeAge is how long the server's answer about a task is used, so that most jobs cost only their send.
	routeAge = time.Second
	// maxRoutes bounds the memory of those answers.
	maxRoutes = 1024
)

type routeKey struct{ task, namespace, queue, group string }

type knownRoute struct {
	wire.TaskRoute
	asked time.Time
}

// taskRoutes holds the server's recent answers.
type taskRoutes struct {
	mu    sync.Mutex
	known map[routeKey]knownRoute
}

func (r *taskRoutes) get(key routeKey) (wire.TaskRoute, bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	found, has := r.known[key]
	return found.TaskRoute, has && time.Since(found.asked) < routeAge
}

func (r *taskRoutes) put(key routeKey, route wire.TaskRoute) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.known == nil || len(r.known) >= maxRoutes {
		r.known = map[routeKey]knownRoute{}
	}
	r.known[key] = knownRoute{route, time.Now()}
}

// route returns where a call goes, and what its task declares. The call's Queue is empty or a full name.
func (p *Producer) route(ctx context.Context, call TaskCall) (wire.TaskRoute, error) {
	key := routeKey{call.Task, p.point.Namespace(), call.Queue, call.Group}
	if route, isRecent := p.routes.get(key); isRecent {
		return route, nil
	}

	ask := &wire.RouteTaskCall{Task: key.task, Namespace: key.namespace, Queue: given(key.queue), Group: given(key.group)}
	err := p.point.call(ctx, ask)
	if isUnknownOperation(err) { // a server before 0.6.0 knows no declarations
		ask.Result.Queue, err = fullName(cmp.Or(key.queue, defaultTaskQueue), key.namespace)
	}
	if err == nil {
		p.routes.put(key, ask.Result)
	}
	return ask.Result, err
}

// enqueueMerging stores a job that is unique or debounced, or has a chosen id, between the interceptors.
func (p *Producer) enqueueMerging(ctx context.Context, call TaskCall, m *Message) (job wire.EnqueuedTask, err error) {
	routed := m.Destination
	passed, err := p.intercept(ctx, []*Message{m})
	defer func() { passed.after(p.point.log, err) }()
	if err != nil {
		return job, err
	}
	if m.Destination != routed {
		call.Queue = m.Destination
	}

	if isPlainCall(m) {
		return p.enqueueAtServer(ctx, call, m)
	}
	if call.Unique != "" || call.JobID != "" {
		return job, badArgument("call", "an interceptor has encoded the call of %s, or added a property that is no text", call.Task).
			advise("Leave out Unique and JobID, or have the interceptor skip this message")
	}

	// Such a call was sent like any other before 0.6.0, and its worker knows how to read it.
	if !p.warnedOfEncoding.Swap(true) {
		p.point.log.Warn("oms: the server cannot read what an interceptor has made of a call, so its job is neither unique nor debounced", "task", call.Task)
	}
	sent, err := first(p.sendIntercepted(ctx, &send{shares: true}, []*Message{m}))
	if err != nil {
		return job, err
	}
	return wire.EnqueuedTask{JobID: sent.MessageID(), Queue: sent.Destination}, nil
}

// isPlainCall reports whether a message has only the fields of a call, and only texts as its properties.
func isPlainCall(m *Message) bool {
	for _, value := range m.Properties {
		if _, isText := value.(string); !isText {
			return false
		}
	}

	var fields map[string]json.RawMessage
	if json.Unmarshal(m.Data, &fields) != nil {
		return false
	}
	for name := range fields {
		if !slices.Contains([]string{"args", "kwargs", "ttl", "routing"}, name) {
			return false
		}
	}
	return true
}

// enqueueAtServer has the server store the job of a message.
func (p *Producer) enqueueAtServer(ctx context.Context, call TaskCall, m *Message) (wire.EnqueuedTask, error) {
	properties := map[string]string{}
	for name, value := range m.Properties {
		if text, isText := value.(string); isText && name != taskProperty {
			properties[name] = text
		}
	}
	var token [12]byte
	_, _ = rand.Read(token[:]) // it never fails
	delayMS := m.delayMS()

	enqueue := &wire.EnqueueTaskCall{Job: wire.NewTaskJob{
		Task: call.Task, Namespace: p.point.Namespace(), Call: m.Data, Token: hex.EncodeToString(token[:]),
		Queue: given(call.Queue), Group: &call.Group, Properties: properties,
		DelayMS: &delayMS, Priority: given(m.priority()), Unique: given(call.Unique), JobID: given(call.JobID),
	}}
	err := p.point.call(ctx, enqueue, m.check(p.point.MaxBodyBytes()))
	if isUnknownOperation(err) {
		err = unsupported("operation", "Unique and JobID need a server from 0.6.0 on").advise("Upgrade the server").because(err)
	}
	return enqueue.Result, err
}

func isUnknownOperation(err error) bool {
	var failure *Error
	return errors.As(err, &failure) && failure.Field == "operation"
}

// given returns nil for the zero value.
func given[T comparable](value T) *T {
	if value == *new(T) {
		return nil
	}
	return &value
}
