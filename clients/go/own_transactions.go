package oms

import (
	"maps"
	"runtime"
	"slices"
	"strings"
	"sync"

	"openmessaging/oms/internal/link"
)

// sharedProducerID is the default producer id. Unrelated programs share it if they do not set an id of their own.
const sharedProducerID = "default"

// ownTransactions tracks the transactions that one producer has prepared. The producer lists the open ones in each
// poll, so that the server asks no other producer about them.
type ownTransactions struct {
	asker string // the producer's random name, with which its transaction ids begin

	mu   sync.Mutex
	open map[string]struct{}
}

func newOwnTransactions() *ownTransactions {
	return &ownTransactions{asker: link.RandomID()[:16], open: map[string]struct{}{}}
}

// transactionHold keeps a transaction open until it is released or garbage collected.
type transactionHold struct {
	own *ownTransactions
	id  string
}

func (h *transactionHold) release() { h.own.release(h.id) }

// begin creates a transaction id, and holds that transaction open.
func (o *ownTransactions) begin() *transactionHold {
	hold := &transactionHold{o, o.asker + link.RandomID()[:16]}
	runtime.SetFinalizer(hold, (*transactionHold).release)

	o.mu.Lock()
	defer o.mu.Unlock()
	o.open[hold.id] = struct{}{}
	return hold
}

func (o *ownTransactions) release(id string) {
	o.mu.Lock()
	defer o.mu.Unlock()
	delete(o.open, id)
}

func (o *ownTransactions) held() []string {
	o.mu.Lock()
	defer o.mu.Unlock()
	return slices.Collect(maps.Keys(o.open))
}

// mayRollBack reports whether the check listener may roll a transaction back. A listener often answers with a rollback
// because it has found no record. That proves nothing while the work is still running, or if the message may belong to
// an unrelated program that also has no producer id.
func (o *ownTransactions) mayRollBack(id, producerID string) bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	if _, isOpen := o.open[id]; isOpen {
		return false
	}
	return producerID != sharedProducerID || strings.HasPrefix(id, o.asker)
}
