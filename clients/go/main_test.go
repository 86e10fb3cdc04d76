package oms_test

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"log/slog"
	"os"
	"os/exec"
	"regexp"
	"runtime"
	"strings"
	"testing"
	"time"

	"openmessaging/oms"
)

// patience bounds a wait for something that must happen.
const patience = 2 * time.Minute

var (
	ctx     = context.Background()
	command = cmp.Or(os.Getenv("OMS"), "oms")
	url     string // of the server that tests share, if there is one
	mq      *oms.AccessPoint
)

// TestMain runs the shared server, and fails if any test leaves a goroutine of the client behind.
func TestMain(m *testing.M) {
	flag.Parse()
	if !testing.Verbose() {
		slog.SetLogLoggerLevel(slog.LevelError + 1)
	}
	if flag.Lookup("test.fuzz").Value.String() != "" {
		m.Run() // without a server, since each fuzzing process comes here
		return
	}
	if _, err := exec.LookPath(command); err != nil && os.Getenv("OMS")+os.Getenv("CI") == "" {
		fmt.Println("Skipping the examples: set OMS to the command `oms`.")
		check(flag.Set("test.skip", "^Example"))
	} else {
		store := must(os.MkdirTemp("", "oms"))
		defer os.RemoveAll(store)
		shared := serve(store)
		defer shared.kill()
		url = shared.URL
		mq = must(oms.Connect(ctx, url, oms.WithOperationTimeout(patience)))
	}
	m.Run()
	if mq != nil {
		check(mq.Close(ctx))
	}
	if !eventually(func() bool { return leaked() == "" }) {
		panic("a goroutine is left:\n" + leaked())
	}
}

func leaked() string {
	stacks := make([]byte, 8<<20)
	for stack := range strings.SplitSeq(string(stacks[:runtime.Stack(stacks, true)]), "\n\n") {
		if strings.Contains(stack, "openmessaging/oms.") || strings.Contains(stack, "openmessaging/oms/internal") {
			return stack
		}
	}
	return ""
}

func eventually(holds func() bool) bool {
	for end := time.Now().Add(patience); time.Now().Before(end); time.Sleep(5 * time.Millisecond) {
		if holds() {
			return true
		}
	}
	return false
}

func check(err error) {
	if err != nil {
		panic(err)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}

func wantError(t *testing.T, err error, targets ...error) {
	t.Helper()
	for _, target := range targets {
		if !errors.Is(err, target) {
			t.Errorf("got %#v, want %v", err, target)
		}
	}
}

type server struct {
	URL     string
	process *exec.Cmd
}

func serve(store string, environment ...string) *server {
	s := &server{process: exec.Command(command, "serve", "--store", store, "--listen", "127.0.0.1:0", "--json")}
	var log bytes.Buffer
	s.process.Env, s.process.Stderr = append(os.Environ(), environment...), &log
	endWithParent(s.process)
	out := must(s.process.StdoutPipe())
	check(s.process.Start())
	if err := json.NewDecoder(out).Decode(s); err != nil {
		s.kill()
		panic("the server did not start: " + log.String())
	}
	return s
}

func (s *server) address() string { return regexp.MustCompile(`127\.0\.0\.1:\d+`).FindString(s.URL) }

// kill does nothing to a server that has ended.
func (s *server) kill() {
	_ = s.process.Process.Kill()
	_ = s.process.Wait()
}

func needsServer(t *testing.T) {
	if url == "" {
		t.Skip("set OMS to the command `oms`")
	}
	t.Parallel()
}

func connect(t *testing.T, url string, options ...oms.Option) *oms.AccessPoint {
	mq := must(oms.Connect(ctx, url, append(options, oms.WithOperationTimeout(patience))...))
	t.Cleanup(func() { _ = mq.Close(ctx) }) // tests that care close it themselves
	return mq
}

func started[T interface{ Start(context.Context) error }](service T, err error) T {
	check(err)
	check(service.Start(ctx))
	return service
}

func fill(queue string, bodies ...string) {
	producer := started(mq.CreateProducer(oms.ProducerConfig{}))
	for _, body := range bodies {
		must(producer.Send(ctx, &oms.Message{Destination: queue, Data: []byte(body)}))
	}
	check(producer.Stop(ctx))
}

func bodies(mq *oms.AccessPoint, queue string) (all []string) {
	for m, err := range mq.ResourceManager().Browse(ctx, queue, oms.Earliest) {
		all = append(all, string(must(m, err).Data))
	}
	return all
}
