package oms_test

import (
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"errors"
	"io"
	"math/big"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"openmessaging/oms"
	"openmessaging/oms/internal/wire"
)

// These tests cover what the conformance kit cannot see.

// listen handles connections on a free port of loopback, and returns its URL.
func listen(t *testing.T, handle func(net.Conn)) string {
	listener := must(net.Listen("tcp", "127.0.0.1:0"))
	t.Cleanup(func() { listener.Close() })
	go func() {
		for c, err := listener.Accept(); err == nil; c, err = listener.Accept() {
			go func() {
				defer c.Close()
				handle(c)
			}()
		}
	}()
	return "oms://" + listener.Addr().String()
}

// relay is an address that stays while servers come and go.
type relay struct {
	url    string
	target atomic.Pointer[server] // nil while it is down
}

func newRelay(t *testing.T, target *server) *relay {
	r := new(relay)
	r.target.Store(target)
	r.url = listen(t, func(client net.Conn) {
		target := r.target.Load()
		if target == nil {
			return
		}
		upstream, err := net.Dial("tcp", target.address())
		if err != nil {
			return
		}
		go func() {
			defer upstream.Close()
			_, _ = io.Copy(upstream, client)
		}()
		_, _ = io.Copy(client, upstream)
	})
	return r
}

func TestSendsSurviveAKilledServerInABoundedBuffer(t *testing.T) {
	needsServer(t)
	const size, buffer = 1000, 64 << 10
	store := t.TempDir()
	first := serve(store)
	defer first.kill()
	relay := newRelay(t, first)
	mq := connect(t, relay.url)
	check(mq.ResourceManager().CreateQueue(ctx, "q", 1, nil))
	producer := started(mq.CreateProducer(oms.ProducerConfig{BufferBytes: buffer}))
	var sent []string
	var futures []*oms.Future
	send := func(ctx context.Context) *oms.Future {
		body := strconv.Itoa(len(sent)) + strings.Repeat(" ", size)
		sent, futures = append(sent, body), append(futures, producer.SendAsync(ctx, &oms.Message{Destination: "q", Data: []byte(body)}))
		return futures[len(futures)-1]
	}
	for range 200 {
		send(ctx)
	}
	relay.target.Store(nil)
	first.kill()

	var refusal error
	for before := len(sent); refusal == nil; {
		if len(sent)-before > buffer/size {
			t.Fatal("the buffer takes more than its size")
		}
		brief, cancel := context.WithTimeout(ctx, 50*time.Millisecond)
		select {
		case <-send(brief).Done():
			_, refusal = futures[len(futures)-1].Wait(ctx)
		default:
		}
		cancel()
	}
	wantError(t, refusal, context.DeadlineExceeded)
	sent, futures = sent[:len(sent)-1], futures[:len(futures)-1]

	second := serve(store)
	defer second.kill()
	relay.target.Store(second)
	for _, future := range futures {
		must(future.Wait(ctx))
	}
	if stored := bodies(mq, "q"); !slices.Equal(stored, sent) {
		t.Errorf("the %d stored messages are not the %d sent ones in their order", len(stored), len(sent))
	}

	relay.target.Store(nil)
	second.kill()
	lost := send(ctx)
	ended, cancel := context.WithCancel(ctx)
	cancel()
	closeErr := mq.Close(ended)
	if _, err := lost.Wait(ctx); err == nil || closeErr == nil {
		t.Errorf("an unanswered send gives %v, and Close gives %v", err, closeErr)
	}
}

// certify writes a certificate with its key. It is an authority if it has no issuer.
func certify(path, name string, issuer *tls.Certificate) *tls.Certificate {
	key := must(ecdsa.GenerateKey(elliptic.P256(), rand.Reader))
	own := &x509.Certificate{
		SerialNumber: big.NewInt(time.Now().UnixNano()), Subject: pkix.Name{CommonName: name}, DNSNames: []string{name},
		NotBefore: time.Now().Add(-time.Hour), NotAfter: time.Now().AddDate(1, 0, 0),
		BasicConstraintsValid: true, KeyUsage: x509.KeyUsageDigitalSignature,
	}
	if issuer == nil {
		own.IsCA, own.KeyUsage, issuer = true, x509.KeyUsageCertSign, &tls.Certificate{Leaf: own, PrivateKey: key}
	}
	der := must(x509.CreateCertificate(rand.Reader, own, issuer.Leaf, key.Public(), issuer.PrivateKey))
	check(os.WriteFile(path, slices.Concat(
		pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der}),
		pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: must(x509.MarshalPKCS8PrivateKey(key))}),
	), 0o600))
	return &tls.Certificate{Leaf: must(x509.ParseCertificate(der)), PrivateKey: key}
}

func TestTLSAndUsers(t *testing.T) {
	needsServer(t)
	dir := t.TempDir()
	in := func(name string) string { return filepath.Join(dir, name) }
	authority := certify(in("authority"), "authority", nil)
	certify(in("server"), "oms.test", authority)
	certify(in("alice"), "alice", authority)
	certify(in("stranger"), "stranger", nil)
	token := must(exec.Command(command, "user", "add", "alice", "--grant", "send default://orders", "--store", in("store")).Output())
	s := serve(in("store"), "OMS_SERVE_TLS_CERTIFICATE="+in("server"), "OMS_SERVE_TLS_KEY="+in("server"),
		"OMS_SERVE_TLS_CLIENT_AUTHORITY="+in("authority"), "OMS_SERVE_TLS_CLIENT=optional")
	defer s.kill()

	url := "oms://" + s.address()
	file := func(name, file string) oms.Option { return oms.WithAttributes(map[string]string{name: in(file)}) }
	named, trusted := oms.WithTLS(&tls.Config{ServerName: "oms.test"}), file("TLS_AUTHORITY", "authority")
	key := oms.WithAccountKey(strings.TrimSpace(string(token)))
	for _, identity := range []oms.Option{key, file("TLS_CERTIFICATE", "alice")} {
		mq := connect(t, url, named, trusted, identity)
		_, err := started(mq.CreateProducer(oms.ProducerConfig{})).Send(ctx, &oms.Message{Destination: "payroll"})
		wantError(t, err, oms.ErrForbidden)
	}
	// A wrong token, since a password's slow hash can outlast the handshake's time limit on a loaded machine.
	_, err := oms.Connect(ctx, url, named, trusted, oms.WithAccountKey(strings.ToLower(strings.TrimSpace(string(token)))))
	wantError(t, err, oms.ErrUnauthorized)
	for reason, options := range map[string][]oms.Option{
		"for 127.0.0.1":     {trusted, key},
		"unknown authority": {named, file("TLS_AUTHORITY", "stranger"), key},
	} {
		if _, err := oms.Connect(ctx, url, options...); err == nil || !strings.Contains(err.Error(), reason) {
			t.Errorf("got %v, want a certificate refused with %q", err, reason)
		}
	}
}

func TestCompressedListsAreRead(t *testing.T) {
	needsServer(t)
	want := []string{"", "short", strings.Repeat("long ", 100_000)}
	for _, compression := range []oms.Compression{oms.Zstd, oms.LZ4} {
		mq, queue := connect(t, url), string(compression)
		producer := started(mq.CreateProducer(oms.ProducerConfig{Compression: compression}))
		for _, body := range want {
			must(producer.Send(ctx, &oms.Message{Destination: queue, Key: "k", Data: []byte(body)}))
		}
		if !slices.Equal(bodies(mq, queue), want) {
			t.Errorf("%s changes the bodies", compression)
		}
	}
}

func TestAListThatOverlapsStoredNumbersLosesNothing(t *testing.T) {
	needsServer(t)
	mq := connect(t, url)
	list := func(bodies ...string) (messages []*oms.Message) {
		for _, body := range bodies {
			messages = append(messages, &oms.Message{Destination: "numbered", Key: "k", Data: []byte(body)})
		}
		return messages
	}
	must(started(mq.CreateProducer(oms.ProducerConfig{Name: "counter"})).SendSequence(ctx, 0, list("0", "1")...))
	next := started(mq.CreateProducer(oms.ProducerConfig{Name: "counter"}))
	want := []string{"0", "1"}
	if _, err := next.SendSequence(ctx, 1, list("1", "2")...); err == nil {
		want = append(want, "2")
	}
	if got := bodies(mq, "numbered"); !slices.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}

func push(mq *oms.AccessPoint, config oms.ConsumerConfig, queue string, listener oms.Listener) *oms.PushConsumer {
	consumer := must(mq.CreatePushConsumer(oms.PushConfig{ConsumerConfig: config}))
	return started(consumer, consumer.BindQueue(ctx, listener, queue))
}

func TestAListenersLeaseIsRenewed(t *testing.T) {
	needsServer(t)
	fill("slow", "job")
	config := oms.ConsumerConfig{InvisibleTime: 9 * time.Second, Backoff: oms.Backoff{Initial: -1}}
	began, finish := make(chan struct{}), make(chan struct{})
	var once sync.Once
	consumer := push(connect(t, url), config, "slow", func(context.Context, *oms.Message) error {
		once.Do(func() { close(began) })
		<-finish
		return nil
	})
	<-began
	rival := started(connect(t, url).CreatePullConsumer(config, "slow"))
	longer, cancel := context.WithTimeout(ctx, config.InvisibleTime+2*time.Second)
	defer cancel()
	_, err := rival.Receive(longer)
	wantError(t, err, oms.ErrNoMessage, context.DeadlineExceeded)
	close(finish)
	check(consumer.Stop(ctx))
	if group := must(mq.ResourceManager().DescribeGroup(ctx, "slow", "default")); group.Lag != 0 {
		t.Errorf("the message is not acknowledged: %+v", group)
	}
}

func TestAListenerMayPanicAndClose(t *testing.T) {
	needsServer(t)
	fill("last", "job")
	own, closed := connect(t, url), make(chan error)
	push(own, oms.ConsumerConfig{Backoff: oms.Backoff{Initial: -1}}, "last", func(ctx context.Context, m *oms.Message) error {
		if m.DeliveryCount() == 1 {
			panic("not yet")
		}
		closed <- own.Close(ctx)
		return nil
	})
	check(errors.Join(<-closed, own.Close(ctx)))
	if group := must(mq.ResourceManager().DescribeGroup(ctx, "last", "default")); group.Lag != 0 {
		t.Errorf("the message is not acknowledged: %+v", group)
	}
}

func TestAReceiveEndsWithItsContextOrItsConsumer(t *testing.T) {
	needsServer(t)
	own := connect(t, url)
	consumer := started(own.CreatePullConsumer(oms.ConsumerConfig{InvisibleTime: time.Hour}, "idle"))
	cancelled, cancel := context.WithCancel(ctx)
	time.AfterFunc(20*time.Millisecond, cancel)
	_, err := consumer.Receive(cancelled)
	wantError(t, err, oms.ErrNoMessage, context.Canceled)

	fill("idle", "late") // the cancelled call must not have taken it
	check(consumer.Ack(must(consumer.Receive(ctx))))

	time.AfterFunc(20*time.Millisecond, func() { check(own.Close(ctx)) })
	_, err = consumer.Receive(ctx)
	wantError(t, err, oms.ErrClosed)
}

func TestTheLeaderIsFoundThroughAFollower(t *testing.T) {
	t.Parallel()
	var nodes atomic.Pointer[map[string]wire.Pair[string, int64]]
	node := func(serving bool) string {
		return listen(t, func(c net.Conn) {
			var hello wire.Hello
			if f, err := wire.ReadFrame(c, 1<<16); err != nil || f.Decode(&hello) != nil {
				return
			}
			v := wire.Welcome{
				Version: wire.Version, MaxFrameBytes: 1 << 24, HeartbeatMS: 60_000, NowMS: time.Now().UnixMilli(),
				Cluster: &wire.ClusterView{Name: "c", ID: "1", Term: 1, Serving: serving, Nodes: *nodes.Load()},
			}
			if serving {
				v.MaxBodyBytes = 1 << 20
			}
			answer := frame(wire.KindWelcome, 1, v)
			if !serving && hello.ProbeMS == nil {
				answer = frame(wire.KindError, 1, wire.Refusal{Code: wire.CodeServiceNotAvailable, Field: wire.Optional("leader")})
			}
			_, _ = c.Write(answer)
			_, _ = io.Copy(io.Discard, c)
		})
	}
	member := func(url string) wire.Pair[string, int64] {
		return wire.Pair[string, int64]{First: "127.0.0.1", Second: int64(must(strconv.Atoi(strings.TrimPrefix(url, "oms://127.0.0.1:"))))}
	}
	follower, leader := node(false), node(true)
	nodes.Store(&map[string]wire.Pair[string, int64]{"a": member(follower), "b": member(leader)})
	connect(t, follower)
}

func TestARefusedDelayLeavesTheMessageUnsettled(t *testing.T) {
	needsServer(t)
	const year = 366 * 24 * time.Hour
	fill("delays", "a")
	consumer := started(connect(t, url).CreatePullConsumer(oms.ConsumerConfig{}, "delays"))
	m := must(consumer.Receive(ctx))
	for _, d := range []time.Duration{-1, year + 1} {
		wantError(t, consumer.NackWithDelay(m, d, ""), oms.ErrBadArgument)
		wantError(t, consumer.Extend(m, d), oms.ErrBadArgument)
	}
	wantError(t, consumer.Extend(m, 0), oms.ErrBadArgument)
	check(consumer.Extend(m, year))
	check(consumer.NackWithDelay(m, year, ""))
	check(consumer.Flush(ctx))
}

func TestNilIsIgnoredAndALeaseWithoutAUnitRefused(t *testing.T) {
	needsServer(t)
	mq := connect(t, url, nil)
	producer := started(mq.CreateProducer(oms.ProducerConfig{}))
	defer producer.AddInterceptor(nil)()
	must(producer.Send(ctx, &oms.Message{Destination: "nils"}))
	consumer := started(mq.CreatePullConsumer(oms.ConsumerConfig{}, "nils"))
	defer consumer.AddInterceptor(nil)()
	check(consumer.Ack(must(consumer.Receive(ctx))))
	_, err := mq.CreatePullConsumer(oms.ConsumerConfig{InvisibleTime: 30})
	wantError(t, err, oms.ErrBadArgument)
}

func TestAllSendersThatWaitForRoomGetTheirTurn(t *testing.T) {
	needsServer(t)
	producer := started(connect(t, url).CreateProducer(oms.ProducerConfig{BufferBytes: 10_000}))
	var senders sync.WaitGroup
	for i := range 200 {
		m := &oms.Message{Destination: "line", Data: []byte("a")}
		if i%50 == 25 {
			m.Data = make([]byte, 20_000) // larger than the buffer
		}
		senders.Go(func() {
			if _, err := producer.Send(ctx, m); err != nil {
				t.Error(err)
			}
		})
	}
	senders.Wait()
	if n := len(bodies(mq, "line")); n != 200 {
		t.Errorf("%d messages are stored", n)
	}
}

func TestAnIteratorStopsInAQueueThatWasMadeAgain(t *testing.T) {
	needsServer(t)
	queue := t.Name()
	fill(queue, "old")
	streams := started(mq.CreateStreamingConsumer(), nil)
	it := must(streams.Seek(ctx, queue+"#0", oms.Latest))
	check(mq.ResourceManager().DeleteQueue(ctx, queue))
	fill(queue, "first", "second")
	for _, step := range []func(context.Context) (*oms.Message, error){it.Next, it.Previous} {
		if m, err := step(ctx); err == nil || !strings.Contains(err.Error(), "made again") {
			t.Errorf("got %v, %v", m, err)
		}
	}
}
