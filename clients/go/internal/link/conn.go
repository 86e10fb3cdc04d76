package link

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"openmessaging/oms/internal/wire"
)

const (
	// suspectTime is the silence after which a leader gets a PING. After twice that, the other nodes are probed.
	suspectTime = time.Second
	// leaveTime is how long answers are awaited after GOAWAY.
	leaveTime = 5 * time.Second
	// undoTime is how long the answer to a withdrawn request is awaited.
	undoTime = time.Minute
)

// conn is one connection. A reader, a writer and a watcher serve it.
type conn struct {
	address  string
	socket   net.Conn
	stream   net.Conn // the socket, or TLS over it
	reader   *bufio.Reader
	welcome  wire.Welcome
	welcomed time.Time
	dialled  time.Time
	heard    atomic.Int64 // time from dialled to the last bytes read
	work     chan struct{}
	failed   chan struct{}
	once     sync.Once
	err      error

	// The link's lock guards the rest.
	pending   map[uint32]*Request
	last      uint32
	signals   []signal
	first     []*Request
	restoring int
	wrote     time.Time
	leaving   time.Time
}

// signal is a frame without a body.
type signal struct {
	kind    wire.Kind
	request uint32
}

func newConn(socket net.Conn, address string) *conn {
	return &conn{
		address: address, socket: socket, stream: socket, dialled: time.Now(), wrote: time.Now(),
		work: make(chan struct{}, 1), failed: make(chan struct{}), pending: map[uint32]*Request{},
	}
}

func (c *conn) Read(b []byte) (int, error) {
	n, err := c.stream.Read(b)
	if n > 0 {
		c.heard.Store(int64(time.Since(c.dialled)))
	}
	return n, err
}

func (c *conn) lastHeard() time.Time { return c.dialled.Add(time.Duration(c.heard.Load())) }

func (c *conn) write(w *wire.Writer) error {
	buffers := net.Buffers(w.Buffers())
	_, err := buffers.WriteTo(c.stream)
	w.Reset()
	return err
}

func (c *conn) nowMS() int64 { return c.welcome.NowMS + time.Since(c.welcomed).Milliseconds() }

func (c *conn) wake() {
	select {
	case c.work <- struct{}{}:
	default:
	}
}

// signal has a frame written before all requests. A server that does not read gets no more than one PING and PONG.
func (c *conn) signal(kind wire.Kind, request uint32) {
	if kind == wire.KindPing || kind == wire.KindPong {
		for _, each := range c.signals {
			if each.kind == kind {
				return
			}
		}
	}
	c.signals = append(c.signals, signal{kind, request})
	c.wake()
}

// fail ends the connection. The first error counts.
func (c *conn) fail(err error) {
	c.once.Do(func() {
		c.err = err
		c.socket.Close()
		close(c.failed)
	})
}

// serve runs a connection until it fails or the context ends, and returns the reason.
func (l *Link) serve(ctx context.Context, c *conn) error {
	ctx, cancel := context.WithCancel(ctx)
	var running sync.WaitGroup
	start := func(f func()) {
		running.Go(func() {
			f()
		})
	}
	start(func() { c.fail(l.readAll(c)) })
	start(func() { l.writeAll(c) })
	suspected := make(chan struct{}, 1)
	if c.welcome.Cluster != nil {
		start(func() { l.seekSuccessor(ctx, c, suspected) })
	}
	c.fail(l.watch(ctx, c, suspected))
	cancel()
	running.Wait()
	return c.err
}

// watch keeps the heartbeat, and returns when the connection has to end.
func (l *Link) watch(ctx context.Context, c *conn, suspected chan<- struct{}) error {
	heartbeat := time.Duration(min(max(c.welcome.HeartbeatMS, 10), time.Hour.Milliseconds())) * time.Millisecond
	ticker := time.NewTicker(min(heartbeat, suspectTime) / 2)
	defer ticker.Stop()
	for overdue := false; ; {
		select {
		case <-ctx.Done():
			return ErrClosed
		case <-c.failed:
			return nil
		case <-ticker.C:
		}
		now := time.Now()
		silence := now.Sub(c.lastHeard())
		// A second look gives the reader its turn, in case it was this process that stood still.
		if silence > 3*heartbeat && overdue {
			return fmt.Errorf("%s has sent nothing for %v", c.address, silence.Round(time.Millisecond))
		}
		overdue = silence > 3*heartbeat
		l.mu.Lock()
		suspect := c.welcome.Cluster != nil && len(c.pending) > 0 && silence > suspectTime
		if suspect || now.Sub(c.wrote) >= heartbeat {
			c.signal(wire.KindPing, 0)
		}
		for number, r := range c.pending {
			if r.state == withdrawn && now.Sub(r.givenUp) > undoTime {
				delete(c.pending, number)
				c.wake()
			}
		}
		left := !c.leaving.IsZero() && now.Sub(c.leaving) > leaveTime
		l.mu.Unlock()
		if left {
			return errGoaway
		}
		if suspect && silence > 2*suspectTime {
			select {
			case suspected <- struct{}{}:
			default:
			}
		}
	}
}

// seekSuccessor ends the connection to a silent leader once another node serves in a higher term.
func (l *Link) seekSuccessor(ctx context.Context, c *conn, suspected <-chan struct{}) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-suspected:
		}
		if time.Since(c.lastHeard()) < suspectTime {
			continue
		}
		if found, _ := l.finder.survey(ctx, c.welcome.Cluster.Term+1); len(found) > 0 {
			c.fail(errors.New(found[0] + " has become the leader"))
			return
		}
	}
}
