package oms_test

import (
	"context"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"openmessaging/oms"
)

// answering starts a producer whose check listener always gives one answer, and counts the checks.
func answering(t *testing.T, id string, answer oms.TransactionState, times oms.TransactionCheck) (*oms.Producer, *atomic.Int64) {
	asked := new(atomic.Int64)
	listener := func(context.Context, *oms.Message) (oms.TransactionState, error) {
		asked.Add(1)
		return answer, nil
	}
	config := oms.ProducerConfig{ProducerID: id, CheckListener: listener, Check: times}
	return started(connect(t, url).CreateProducer(config)), asked
}

func TestNoCheckRollsBackWorkThatStillRuns(t *testing.T) {
	needsServer(t)
	times := oms.TransactionCheck{First: time.Second, Interval: 20 * time.Millisecond, Limit: 2}
	producer, asked := answering(t, "running", oms.TransactionRollback, times)
	_, colleagueAsked := answering(t, "running", oms.TransactionRollback, times)

	prepared := must(producer.Prepare(ctx, &oms.Message{Destination: "running", Data: []byte("paid")}))
	if !eventually(func() bool { return asked.Load() > 5 }) {
		t.Fatal("the checks of the running work were used up")
	}
	check(prepared.Commit(ctx))

	if got := bodies(mq, "running"); !slices.Equal(got, []string{"paid"}) || colleagueAsked.Load() > 0 {
		t.Fatalf("got %v, and the other producer was asked %d times", got, colleagueAsked.Load())
	}
}

func TestProducerWithoutIDDoesNotRollBackWhatOthersPrepared(t *testing.T) {
	needsServer(t)
	times := oms.TransactionCheck{First: 20 * time.Millisecond, Interval: 20 * time.Millisecond, Limit: 100_000}
	shop, _ := answering(t, "", oms.TransactionUnknown, times)
	must(shop.Prepare(ctx, &oms.Message{Destination: "unnamed", Data: []byte("paid")}))
	check(shop.Stop(ctx))

	_, asked := answering(t, "", oms.TransactionRollback, times)
	if !eventually(func() bool { return asked.Load() > 1 }) {
		t.Fatal("the unrelated producer's rollback has counted")
	}

	answering(t, "", oms.TransactionCommit, times)
	if !eventually(func() bool { return len(bodies(mq, "unnamed")) == 1 }) {
		t.Fatal("the restarted producer has not delivered the message")
	}
}
