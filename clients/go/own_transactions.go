package oms

import (
	"maps"
	"runtime"
	"slices"
	"strings"
	"sync"

	"openmessaging/oms/internal/link"
)

// sharedProducerID is the id of all producers that were given none. Unrelated programs may have it in common.
const sharedProducerID = "default"

// ownTransactions tells the prepared messages of one producer from those of others, and knows which are still open.
type ownTransactions struct {
	asker string // the producer's random name, with which its transaction ids begin

	mu   sync.Mutex
	open map[string]struct{}
}

func newOwnTransactions() *ownTransactions {
	return &ownTransactions{asker: link.RandomID()[:16], open: map[string]struct{}{}}
}

// transactionHold keeps a transaction open until it is released or collected.
type transactionHold struct {
	own *ownTransactions
	id  string
}

func (h *transactionHold) release() { h.own.release(h.id) }

// begin draws a transaction id, and holds it open.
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

// mayRollBack says whether a listener's rollback counts. It does not if the listener may merely not know the outcome.
func (o *ownTransactions) mayRollBack(id, producerID string) bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	if _, isOpen := o.open[id]; isOpen {
		return false
	}
	return producerID != sharedProducerID || strings.HasPrefix(id, o.asker)
}
