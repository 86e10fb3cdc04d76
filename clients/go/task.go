package oms

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"strings"
	"time"
	"unicode/utf8"

	"openmessaging/oms/internal/jobs"
	"openmessaging/oms/internal/wire"
)

const (
	defaultTaskQueue = "tasks"
	taskProperty     = "task.name"

	// jobWait is how long the server holds one call while a job has not ended.
	jobWait = 30 * time.Second
	// jobPause is the least time between two such calls.
	jobPause = 250 * time.Millisecond
)

// The causes of the errors of [JobHandle.Result] for a job that has ended without a result.
var (
	ErrJobFailed    = errors.New("oms: the job has failed")
	ErrJobCancelled = errors.New("oms: the job was cancelled")
)

// TaskCall is a call of a task of a Python app. Only Task is required. A field that is left out is as the task
// declares it, once a worker has run. The task's retries, time limit, uniqueness and debounce apply too.
type TaskCall struct {
	// Task is the task's name, such as "shop.welcome".
	Task string
	// Args and Kwargs are the arguments by position and by name. They are encoded by [encoding/json], and the worker
	// converts them to the annotated types of the parameters.
	Args   []any
	Kwargs map[string]any
	// Queue is one of the app's queues of tasks. The default is the task's own, or "tasks" until a worker has run.
	Queue string
	// Group is the app's group, which keeps the result. It is needed only until a worker has run, unless it is "default".
	Group string
	// Delay is the time before which the job does not begin. A negative one is none, whatever the task declares.
	Delay time.Duration
	// TTL is the time, from the end of the delay, after which no attempt begins.
	TTL time.Duration
	// Priority is 1 (lowest) to 10.
	Priority int
	// Unique is a key that only one unfinished job of the task can have. While one has it, Enqueue returns that job.
	Unique string
	// JobID is an id of your own. If a known job has it, the error matches [ErrAlreadyExists].
	JobID string
}

func (c TaskCall) check() error {
	switch {
	case c.Task == "" || utf8.RuneCountInString(c.Task) > 255 || !printable(c.Task):
		return badArgument("task", "%q is not the name of a task", c.Task).advise("Give one such as shop.welcome")
	case c.TTL < 0:
		return badArgument("ttl", "TTL is negative")
	case c.Priority < 0 || c.Priority > 10:
		return badArgument("priority", "Priority is %d, not 1 to 10", c.Priority)
	}
	return checkName("group", cmp.Or(c.Group, "default"))
}

// message returns the call's message. What the call leaves out is taken from its route.
func (c TaskCall) message(route wire.TaskRoute) (*Message, error) {
	ttl := cmp.Or(c.TTL, time.Duration(route.TtlMS)*time.Millisecond)
	// A worker moves a job from the default queue to its task's own, unless the job says that it was meant to be there.
	namesDefaultQueue := strings.HasSuffix(c.Queue, "://"+defaultTaskQueue)
	body, err := jobs.WriteCall(c.Args, c.Kwargs, ttl, namesDefaultQueue)
	if err != nil {
		return nil, badArgument("args", "the arguments of %s cannot be encoded: %v", c.Task, err).because(err)
	}
	return &Message{
		Destination: route.Queue, Data: body, Properties: map[string]any{taskProperty: c.Task},
		Delay:    cmp.Or(c.Delay, time.Duration(route.DelayMS)*time.Millisecond),
		Priority: cmp.Or(c.Priority, int(route.Priority)),
	}, nil
}

// JobHandle is an enqueued job. Dropping it does not affect the job.
type JobHandle struct {
	point            *AccessPoint
	queue, group, id string
}

// Enqueue stores a job, and returns its handle. For a task that is unique or debounced, that may be an earlier job's.
// No worker has to run yet. It resends after a disconnect, and fails as [Producer.Send] does.
func (p *Producer) Enqueue(ctx context.Context, call TaskCall) (*JobHandle, error) {
	err := cmp.Or(call.check(), p.checkStarted())
	if err == nil && call.Queue != "" {
		call.Queue, err = p.point.fullName(call.Queue)
	}
	if err != nil {
		return nil, err
	}

	ctx, cancel := p.point.bound(ctx)
	defer cancel()
	route, err := p.route(ctx, call)
	if err != nil {
		return nil, err
	}
	m, err := call.message(route)
	if err != nil {
		return nil, err
	}
	call.Group = cmp.Or(call.Group, wire.Value(route.Group), "default")

	if route.MergesJobs || call.Unique != "" || call.JobID != "" {
		job, err := p.enqueueMerging(ctx, call, m)
		if err != nil {
			return nil, err
		}
		return &JobHandle{p.point, job.Queue, call.Group, job.JobID}, nil
	}

	sent, err := p.Send(ctx, m)
	if err != nil {
		return nil, err
	}
	return &JobHandle{p.point, sent.Destination, call.Group, sent.MessageID()}, nil
}

// Job returns the handle of a job that any program has enqueued, without asking the server. An empty queue stands
// for that of the job's task, and an empty group for "default". For a listener that keeps results, a job's id is that of
// its message.
func (a *AccessPoint) Job(queue, group, id string) (*JobHandle, error) {
	if id == "" || !printable(id) {
		return nil, badArgument("job_id", "%q is not the id of a job", id)
	}
	group = cmp.Or(group, "default")
	queue, err := a.fullName(cmp.Or(queue, defaultTaskQueue))
	if err = cmp.Or(err, checkName("group", group)); err != nil {
		return nil, err
	}
	return &JobHandle{a, queue, group, id}, nil
}

// ID returns the job's id, which [AccessPoint.Job], `oms job` and the Python app take.
func (h *JobHandle) ID() string { return h.id }

// JobStatus is the state of a job.
type JobStatus struct {
	// State is "waiting", "running", "retrying", "done", "failed" or "cancelled". It is "unknown" if the id is wrong,
	// or the job is no longer kept.
	State string
	// Attempt is the number of the latest attempt, and 0 before the first.
	Attempt int
	// Progress is what the job has last reported, or null.
	Progress json.RawMessage
	// Error says why the latest attempt has failed.
	Error string
}

func (h *JobHandle) find(ctx context.Context, wait time.Duration) (wire.JobStatus, error) {
	call := &wire.FindJobCall{JobID: h.id, Queue: h.queue, Group: &h.group, Wait: wait.Seconds()}
	err := h.point.call(ctx, call)
	return call.Result, err
}

// Status returns the job's state now. The error matches [ErrNotFound] until a worker of the group has first started.
func (h *JobHandle) Status(ctx context.Context) (JobStatus, error) {
	found, err := h.find(ctx, 0)
	if err != nil {
		return JobStatus{}, err
	}
	status := JobStatus{State: found.State, Attempt: int(found.Attempt), Error: wire.Value(found.Error)}
	err = h.decode("progress", found.Progress, &status.Progress)
	return status, err
}

// Cancel reports whether the job is cancelled, or will be when its worker sees the request. It fails as Status does.
func (h *JobHandle) Cancel(ctx context.Context) (bool, error) {
	call := &wire.CancelJobCall{JobID: h.id, Queue: h.queue, Group: &h.group}
	err := h.point.call(ctx, call)
	return call.Result, err
}

// Result waits for the job's end, through retries and lost connections. It decodes what the task has returned into
// the value that into points to, as [encoding/json] does. into may be nil.
//
// The error matches [ErrJobFailed], [ErrJobCancelled], [ErrNotFound] for an unknown job, or [ErrTimeout] if the context
// ends first. The job then goes on, and Result can be called again.
func (h *JobHandle) Result(ctx context.Context, into any) error {
	ctx, cancel := h.point.bound(ctx)
	defer cancel()
	obstacle := ""
	for ctx.Err() == nil {
		pause := time.After(jobPause)
		found, err := h.find(ctx, jobWait)
		switch failure, _ := err.(*Error); {
		case failure != nil:
			// A group that is not found may yet get its first worker.
			if failure.Kind == ErrClosed || !failure.Code.Retryable() && failure.Kind != ErrNotFound {
				return err
			} else if ctx.Err() == nil {
				obstacle = "; the last error was: " + failure.Reason
			}
		case found.State == "done":
			return h.decode("result", found.Result, into)
		case found.State == "failed":
			return h.ended(ErrJobFailed, "has failed: "+wire.Value(found.Error))
		case found.State == "cancelled":
			return h.ended(ErrJobCancelled, "was cancelled")
		case found.State == "unknown":
			return newError(CodeDestinationNotFound, "job_id", "the group %s of %s knows no job %s", h.group, h.queue, h.id).
				advise("Check the id, and for how long the task keeps results")
		default:
			obstacle = ""
		}
		select {
		case <-pause:
		case <-ctx.Done():
		}
	}
	step := fmt.Sprintf("Wait again, and check the connection and that a worker of the group %s reads %s", h.group, h.queue)
	return newError(CodeRequestTimeout, "", "no end of the job %s was seen in time%s", h.id, obstacle).advise(step).because(ctx.Err())
}

func (h *JobHandle) decode(field, value string, into any) error {
	if err := jobs.ReadResult([]byte(value), into); err != nil {
		return badMessage(field, "the %s of the job %s cannot be decoded: %v", field, h.id, err).because(err)
	}
	return nil
}

func (h *JobHandle) ended(cause error, how string) error {
	return Error{Code: CodeServerError, Class: remoteClass, Reason: "the job " + h.ID() + " " + how, Cause: cause}.complete()
}
