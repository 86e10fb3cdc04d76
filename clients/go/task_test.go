package oms_test

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"reflect"
	"strings"
	"sync"
	"testing"
	"time"

	"openmessaging/oms"
	"openmessaging/oms/internal/jobs"
	"openmessaging/oms/internal/vectors"
)

type taskVectors struct {
	Values []struct{ Written, Plain string }
	Calls  []struct {
		Args       []any
		Kwargs     map[string]any
		Delay, TTL time.Duration // in seconds
		Priority   int
		Body       string
	}
}

func wantJSON(t *testing.T, got []byte, want string) {
	t.Helper()
	var values [2]any
	for i, text := range [][]byte{got, []byte(want)} {
		decoder := json.NewDecoder(bytes.NewReader(text))
		decoder.UseNumber()
		check(decoder.Decode(&values[i]))
	}
	if !reflect.DeepEqual(values[0], values[1]) {
		t.Errorf("got %s, want %s", got, want)
	}
}

func wantResult(t *testing.T, job *oms.JobHandle, want string) {
	t.Helper()
	var got json.RawMessage
	if err := job.Result(ctx, &got); err != nil {
		t.Error(err)
		return
	}
	wantJSON(t, got, want)
}

func wantFailure(t *testing.T, job *oms.JobHandle, text string) {
	t.Helper()
	if err := job.Result(ctx, nil); !errors.Is(err, oms.ErrJobFailed) || !strings.Contains(err.Error(), text) {
		t.Errorf("got %v, want a failure with %q", err, text)
	}
}

func wantNoEnd(t *testing.T, job *oms.JobHandle) {
	t.Helper()
	brief, cancel := context.WithTimeout(ctx, 200*time.Millisecond)
	defer cancel()
	wantError(t, job.Result(brief, nil), oms.ErrTimeout, context.DeadlineExceeded)
}

// work runs a Python worker until the function that it returns is called.
func work(url string) (stop func()) {
	worker := exec.Command(command, "run", "shop:app", "--url", url)
	worker.Dir = "../../tests/clients"
	endWithParent(worker)
	check(worker.Start())
	return func() {
		if worker.Process.Signal(os.Interrupt) != nil {
			_ = worker.Process.Kill()
		}
		_ = worker.Wait()
	}
}

func ExampleProducer_Enqueue() {
	defer work(url)()
	producer := started(mq.CreateProducer(oms.ProducerConfig{}))
	defer producer.Stop(ctx)

	job, err := producer.Enqueue(ctx, oms.TaskCall{Task: "shop.welcome", Args: []any{7}, Kwargs: map[string]any{"greeting": "Hi"}})
	check(err)
	var text string
	check(job.Result(ctx, &text))

	fmt.Println(text)
	// Output: Hi, customer 7
}

func TestTaskCallsAndValues(t *testing.T) {
	needsServer(t)
	producer := started(connect(t, url).CreateProducer(oms.ProducerConfig{}))
	all := vectors.Load[taskVectors](t, "tasks")
	consumer := started(connect(t, url).CreatePullConsumer(oms.ConsumerConfig{}, "calls"))
	for _, v := range all.Calls {
		call := oms.TaskCall{Task: "t", Queue: "calls", Args: v.Args, Kwargs: v.Kwargs, Delay: v.Delay * time.Second, TTL: v.TTL * time.Second, Priority: v.Priority}
		job, m := must(producer.Enqueue(ctx, call)), must(consumer.Receive(ctx))
		check(consumer.Ack(m))
		wantJSON(t, m.Data, v.Body)
		if m.ID() != job.ID() || m.Properties["task.name"] != "t" || m.Delay != call.Delay || m.Priority != v.Priority || !m.ExpireTime.IsZero() {
			t.Errorf("%+v is sent as %+v", call, m)
		}
	}
	for _, v := range all.Values {
		var got json.RawMessage
		check(jobs.ReadResult([]byte(v.Written), &got))
		wantJSON(t, got, v.Plain)
	}
	for _, call := range []oms.TaskCall{
		{}, {Task: "t", TTL: -1}, {Task: "t", Priority: 11}, {Task: "t", Group: "a/b"}, {Task: "t", Args: []any{t.Name}},
	} {
		_, err := producer.Enqueue(ctx, call)
		wantError(t, err, oms.ErrBadArgument)
	}
}

func TestACallObeysItsTasksDeclaration(t *testing.T) {
	needsServer(t)
	server := serve(t.TempDir())
	defer server.kill()
	mq := connect(t, server.URL)
	producer := started(mq.CreateProducer(oms.ProducerConfig{}))
	enqueue := func(call oms.TaskCall) *oms.JobHandle { return must(producer.Enqueue(ctx, call)) }

	early := enqueue(oms.TaskCall{Task: "shop.echo", Args: []any{1}, Unique: "early"})
	defer work(server.URL)()
	wantResult(t, early, "1")
	wantResult(t, enqueue(oms.TaskCall{Task: "shop.echo", Args: []any{1}, Queue: "texts"}), "1")

	check(mq.ResourceManager().PauseGroup(ctx, "texts", "default"))
	wantResult(t, enqueue(oms.TaskCall{Task: "shop.text", Args: []any{1}, Queue: "tasks"}), "1")
	watcher := started(mq.CreatePullConsumer(oms.ConsumerConfig{Group: "watcher"}, "texts"))
	paused := enqueue(oms.TaskCall{Task: "shop.text", Args: []any{2}})
	m := must(watcher.Receive(ctx))
	for m.ID() != paused.ID() {
		m = must(watcher.Receive(ctx))
	}
	wantJSON(t, m.Data, `{"args":[2],"ttl":3600}`)
	if m.Priority != 9 {
		t.Errorf("the priority is %d", m.Priority)
	}
	check(mq.ResourceManager().ResumeGroup(ctx, "texts", "default"))
	wantResult(t, paused, "2")
	wantResult(t, must(mq.Job("", "", paused.ID())), "2")

	for _, calls := range [][3]oms.TaskCall{
		{{Task: "shop.export", Args: []any{7}}, {Task: "shop.export", Kwargs: map[string]any{"customer": 7, "month": 1}}, {Task: "shop.export", Args: []any{8}}},
		{{Task: "shop.index", Args: []any{1, "a"}}, {Task: "shop.index", Args: []any{1, "b"}}, {Task: "shop.index", Args: []any{2, "b"}}},
		{{Task: "shop.hang", Unique: "a"}, {Task: "shop.hang", Unique: "a"}, {Task: "shop.hang", Unique: "b"}},
	} {
		first, same, other := enqueue(calls[0]), enqueue(calls[1]), enqueue(calls[2])
		if same.ID() != first.ID() || other.ID() == first.ID() {
			t.Errorf("%+v have the ids %s, %s and %s", calls, first.ID(), same.ID(), other.ID())
		}
		if !must(first.Cancel(ctx)) || !must(other.Cancel(ctx)) {
			t.Errorf("%+v have ended", calls)
		}
	}

	chosen := oms.TaskCall{Task: "shop.export", Args: []any{9}, Delay: -1, JobID: "export-9"}
	wantResult(t, enqueue(chosen), "9")
	_, err := producer.Enqueue(ctx, chosen)
	wantError(t, err, oms.ErrAlreadyExists)

	defer producer.AddInterceptor(envelope{})()
	export := oms.TaskCall{Task: "shop.export", Args: []any{10}, Delay: -1}
	wrapped := enqueue(export)
	for m.ID() != wrapped.ID() {
		m = must(watcher.Receive(ctx))
	}
	wantJSON(t, m.Data, `{"wrapped":{"args":[10]}}`)

	export.Unique = "mine"
	_, err = producer.Enqueue(ctx, export)
	wantError(t, err, oms.ErrBadArgument)
}

// envelope encodes a body, as an interceptor that encrypts would.
type envelope struct{}

func (envelope) PreSend(ctx context.Context, m *oms.Message) (context.Context, error) {
	m.Data = fmt.Appendf(nil, `{"wrapped":%s}`, m.Data)
	return ctx, nil
}

func (envelope) PostSend(context.Context, *oms.Message, error) {}

func TestTasksOfAPythonWorker(t *testing.T) {
	needsServer(t)
	store := t.TempDir()
	first := serve(store)
	defer first.kill()
	relay := newRelay(t, first)
	mq := connect(t, relay.url)
	producer := started(mq.CreateProducer(oms.ProducerConfig{}))
	enqueue := func(task string, args ...any) *oms.JobHandle {
		return must(producer.Enqueue(ctx, oms.TaskCall{Task: "shop." + task, Args: args}))
	}

	early := enqueue("echo", map[string]any{"$date": "no date"})
	expired := must(producer.Enqueue(ctx, oms.TaskCall{Task: "shop.hang", TTL: time.Millisecond}))
	delayed := must(producer.Enqueue(ctx, oms.TaskCall{Task: "shop.hang", Delay: time.Hour}))
	waited := make(chan error)
	go func() { waited <- early.Result(ctx, nil) }()
	wantNoEnd(t, early)
	relay.target.Store(nil)
	first.kill()
	if !eventually(func() bool { return !mq.Connected() }) {
		t.Error("it is connected without a server")
	}
	wantNoEnd(t, early)
	second := serve(store)
	defer second.kill()
	relay.target.Store(second)
	defer work(second.URL)()
	check(<-waited)
	wantResult(t, early, `{"$date":"no date"}`)
	wantFailure(t, expired, "its ttl has ended")

	wantResult(t, enqueue("next_day", time.Date(2026, 1, 31, 8, 0, 0, 0, time.UTC), []byte{0, 255}), `["2026-02-01T08:00:00+00:00","AP8="]`)
	wantFailure(t, enqueue("welcome", "seven"), "argument customer")
	wantResult(t, enqueue("flaky", 2), "3")
	failed := must(producer.Enqueue(ctx, oms.TaskCall{Task: "shop.flaky", Args: []any{3}, Queue: "mails", Priority: 9}))
	wantFailure(t, failed, "call 3 has failed")
	must(mq.ResourceManager().Redrive(ctx, "mails", "default"))
	wantResult(t, failed, "4")

	wantError(t, failed.Result(ctx, new(string)), oms.ErrBadMessage)
	wantError(t, must(mq.Job("", "", "no-such-job")).Result(ctx, nil), oms.ErrNotFound)
	if must(early.Cancel(ctx)) || must(delayed.Status(ctx)).State != "waiting" {
		t.Error("a job that is done was cancelled, or a delayed one does not wait")
	}

	running, want := must(mq.Job("", "", enqueue("hang").ID())), oms.JobStatus{State: "running", Attempt: 1, Progress: []byte("[1,2]")}
	if !eventually(func() bool { return reflect.DeepEqual(must(running.Status(ctx)), want) }) {
		t.Errorf("got %+v", must(running.Status(ctx)))
	}
	for _, job := range []*oms.JobHandle{delayed, running} {
		if !must(job.Cancel(ctx)) {
			t.Error("the job was not cancelled")
		}
		wantError(t, job.Result(ctx, nil), oms.ErrJobCancelled)
	}
	var all sync.WaitGroup
	for i := range 20 {
		all.Go(func() {
			for range 10 {
				wantResult(t, enqueue("echo", i), fmt.Sprint(i))
			}
		})
	}
	all.Wait()

	unknown := enqueue("unknown")
	go func() { waited <- unknown.Result(ctx, nil) }()
	wantNoEnd(t, unknown)
	check(mq.Close(ctx))
	wantError(t, <-waited, oms.ErrClosed)
}
