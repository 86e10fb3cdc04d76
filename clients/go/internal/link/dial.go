package link

import (
	"bufio"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"openmessaging/oms/internal/wire"
)

const (
	helloBytes = 64 << 10
	// helloTime covers dialling, TLS, checking a password, and the 2 seconds for which a node awaits an election.
	helloTime = 10 * time.Second
	probeWait = time.Second
	probeTime = probeWait + 3*time.Second
	// surveyTime leaves room for the first probe of every host to end.
	surveyTime = probeTime + time.Second
)

// finder finds the server that a link may use. One goroutine at a time uses it.
type finder struct {
	Config
	judge   judge
	channel string
	term    int64 // of the last leader
}

// IsLocal reports whether an address is certainly on this machine.
func IsLocal(address string) bool {
	host := hostOf(address)
	ip, err := netip.ParseAddr(host)
	return strings.EqualFold(host, "localhost") || err == nil && ip.IsLoopback()
}

func hostOf(address string) string {
	host, _, _ := net.SplitHostPort(address)
	return host
}

func codeOf(err error) int64 {
	if failure := (*wire.Failure)(nil); errors.As(err, &failure) {
		return failure.Code
	}
	return 0
}

func isNotLeader(err error) bool {
	var failure *wire.Failure
	return errors.As(err, &failure) && failure.Code == wire.CodeServiceNotAvailable &&
		(failure.Kind == "not_leader" || failure.Field == "leader")
}

// find makes one attempt to connect.
func (f *finder) find(ctx context.Context, key string) (*conn, error) {
	if addresses := f.judge.addresses(); len(addresses) == 1 {
		if c, err := f.join(ctx, addresses[0], key); !isNotLeader(err) {
			return c, err
		}
	}
	candidates, err := f.survey(ctx, f.term)
	for _, address := range candidates {
		var c *conn
		if c, err = f.join(ctx, address, key); err == nil {
			return c, nil
		}
	}
	return nil, err
}

// join signs in at an address.
func (f *finder) join(ctx context.Context, address, key string) (*conn, error) {
	configured := slices.ContainsFunc(f.Hosts, func(host string) bool { return hostOf(host) == hostOf(address) })
	if key != "" && f.TLS == nil && !configured && !IsLocal(address) {
		return nil, &wire.Failure{
			Code:     wire.CodeBadParameter,
			Field:    "TLS",
			Reason:   fmt.Sprintf("the leader %s is not in the URL, so it gets the key only over TLS", address),
			NextStep: "Turn TLS on, or name all nodes in the URL",
		}
	}
	c, err := f.greet(ctx, address, helloTime, wire.Hello{Account: f.Account, Key: key, Region: f.Region, Channel: f.channel})
	if err != nil {
		return nil, err
	}
	view := c.welcome.Cluster
	if err := f.judge.check(view); err != nil {
		c.socket.Close()
		return nil, fmt.Errorf("%s is a stranger: %w", address, err)
	}
	if view != nil {
		f.judge.learn(view)
		f.term = view.Term
	}
	return c, nil
}

// greet dials an address, and exchanges HELLO and WELCOME.
func (f *finder) greet(ctx context.Context, address string, limit time.Duration, hello wire.Hello) (*conn, error) {
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	socket, err := new(net.Dialer).DialContext(ctx, "tcp", address)
	if err != nil {
		return nil, err
	}
	c := newConn(socket, address)
	keep := context.AfterFunc(ctx, func() { socket.Close() })
	err = f.handshake(c, hello)
	if !keep() {
		err = fmt.Errorf("it does not answer: %w", ctx.Err())
	}
	if err == nil {
		return c, nil
	}
	socket.Close()
	if codeOf(err) != 0 {
		return nil, err
	}
	return nil, fmt.Errorf("%s: %w", address, err)
}

func (f *finder) handshake(c *conn, hello wire.Hello) error {
	if f.TLS != nil {
		config, err := f.TLS()
		if err != nil {
			return err
		}
		if config.ServerName == "" {
			config.ServerName = hostOf(c.address)
		}
		c.stream = tls.Client(c.socket, config)
	}
	c.reader = bufio.NewReaderSize(c, 16<<10)
	hello.Magic, hello.Versions, hello.Software, hello.Client = "OMS", []int64{wire.Version}, f.Software, f.Client
	var w wire.Writer
	if err := w.Frame(wire.KindHello, 1, hello, helloBytes); err != nil {
		return err
	}
	if err := c.write(&w); err != nil {
		return err
	}
	frame, err := wire.ReadFrame(c.reader, helloBytes)
	switch {
	case err != nil:
		return fmt.Errorf("no WELCOME came (is it the native port, and do both sides agree on TLS?): %w", err)
	case frame.Kind == wire.KindError:
		return refusalIn(frame)
	case frame.Kind != wire.KindWelcome:
		return fmt.Errorf("HELLO was answered with a frame of kind %d", frame.Kind)
	}
	if err := frame.Decode(&c.welcome); err != nil {
		return fmt.Errorf("its WELCOME cannot be read: %w", err)
	}
	v, isProbe := c.welcome, hello.ProbeMS != nil // a node that does not serve has no limits to tell a probe
	if v.Version != wire.Version || !isProbe && (v.HeartbeatMS <= 0 || v.MaxFrameBytes <= 0 || v.MaxBodyBytes <= 0) {
		return fmt.Errorf("its WELCOME is impossible: version %d, heartbeat %d ms, frames of %d and bodies of %d bytes",
			v.Version, v.HeartbeatMS, v.MaxFrameBytes, v.MaxBodyBytes)
	}
	c.welcomed = time.Now()
	return nil
}

// refusalIn returns the error of an ERROR: a *wire.Failure, unless the frame cannot be read.
func refusalIn(frame wire.Frame) error {
	var refusal wire.Refusal
	if err := frame.Decode(&refusal); err != nil {
		return fmt.Errorf("an ERROR cannot be read: %w", err)
	}
	return refusal.Failure()
}

// probed is the outcome of a probe.
type probed struct {
	address string
	view    *wire.ClusterView
	err     error
}

// survey probes all addresses until one serves in at least the given term. If no host is a node, it returns
// those that answered.
func (f *finder) survey(ctx context.Context, term int64) ([]string, error) {
	ctx, cancel := context.WithTimeout(ctx, surveyTime)
	var probes sync.WaitGroup
	defer probes.Wait()
	defer cancel()
	outcomes := make(chan probed)
	probe := func(address string, pause, wait time.Duration) {
		defer probes.Done()
		if !sleep(ctx, pause) {
			return
		}
		outcome, waitMS := probed{address: address}, wait.Milliseconds()
		var c *conn
		if c, outcome.err = f.greet(ctx, address, probeTime, wire.Hello{ProbeMS: &waitMS}); c != nil {
			c.socket.Close()
			outcome.view = c.welcome.Cluster
		}
		select {
		case outcomes <- outcome:
		case <-ctx.Done():
		}
	}
	asked, latest := map[string]bool{}, map[string]probed{}
	for {
		for _, address := range f.judge.addresses() {
			if !asked[address] {
				asked[address] = true
				probes.Add(1)
				go probe(address, 0, 0)
			}
		}
		select {
		case outcome := <-outcomes:
			latest[outcome.address] = outcome
			pause := 250 * time.Millisecond
			if outcome.view != nil && !outcome.view.Serving { // it holds the next probe until there is news
				pause = firstPause
			}
			probes.Add(1)
			go probe(outcome.address, pause, probeWait)
		case <-ctx.Done():
		}
		if found, final, err := f.conclude(latest, term); final || ctx.Err() != nil {
			return found, err
		}
	}
}

// conclude judges the latest outcome of each address. Unless its verdict is final, more probes may change it.
func (f *finder) conclude(latest map[string]probed, term int64) (found []string, final bool, err error) {
	answers := map[string]*wire.ClusterView{}
	for address, outcome := range latest {
		if outcome.err == nil {
			answers[address] = outcome.view
			f.judge.sawNode = f.judge.sawNode || outcome.view != nil
		}
	}
	if !f.judge.chosen {
		f.judge.choose(answers, len(latest) >= len(f.Hosts))
	}
	var problems []error
	electing, complete := false, true
	for _, address := range f.judge.addresses() {
		outcome, ended := latest[address]
		view, stranger := outcome.view, f.judge.check(outcome.view)
		switch {
		case !ended:
			complete = false
			problems = append(problems, fmt.Errorf("%s does not answer", address))
		case !f.judge.sawNode && (outcome.err == nil || codeOf(outcome.err) != 0):
			found = append(found, address)
		case outcome.err != nil:
			problems = append(problems, outcome.err)
		case stranger != nil:
			problems = append(problems, fmt.Errorf("%s is a stranger: %w", address, stranger))
		case !f.judge.chosen && view.Term > 0:
			problems = append(problems, fmt.Errorf("%s is a node of %q, which most hosts are not", address, view.Name))
		case !f.judge.chosen:
			electing = true
		default:
			if f.judge.learn(view); view.Serving && view.Term >= term {
				return []string{address}, true, nil
			}
			electing = true
		}
	}
	if electing {
		return nil, false, &wire.Failure{
			Code:     wire.CodeServiceNotAvailable,
			Field:    "leader",
			Reason:   "no leader of the cluster was found",
			NextStep: "See that most of its nodes run, and that this machine reaches them",
			Cause:    errors.Join(problems...),
		}
	}
	return found, complete, errors.Join(problems...)
}

// sleep reports whether the time passed before the context ended.
func sleep(ctx context.Context, d time.Duration) bool {
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-timer.C:
		return true
	case <-ctx.Done():
		return false
	}
}
