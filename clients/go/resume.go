package oms

import "openmessaging/oms/internal/wire"

// leaseHolder is the link.LeaseHolder of a binding.
type leaseHolder struct {
	consumer *consumer
	binding  *binding
}

func (h leaseHolder) Held() (ids []int64, started []wire.Triple[int64, int64, int64]) {
	h.consumer.mu.Lock()
	defer h.consumer.mu.Unlock()

	started = []wire.Triple[int64, int64, int64]{} // with nil, a crash would count against all messages
	for id, l := range h.binding.leases {
		ids = append(ids, id)
		if entry, inProgress := l.started(); inProgress {
			started = append(started, entry)
		}
	}
	return ids, started
}

func (h leaseHolder) Lost(ids []int64) {
	h.consumer.mu.Lock()
	defer h.consumer.mu.Unlock()

	for _, id := range ids {
		if l := h.binding.leases[id]; l != nil {
			l.lost = true
		}
	}
	if len(ids) > 0 {
		h.consumer.changed(h.binding)
	}
}
