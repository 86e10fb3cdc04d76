package oms

import (
	"cmp"
	"context"
	"encoding/binary"
	"math"
	"math/rand/v2"
	"slices"
	"time"

	"openmessaging/oms/internal/batch"
	"openmessaging/oms/internal/link"
	"openmessaging/oms/internal/wire"
)

const (
	batchBytes = 1 << 20
	maxDelayed = 512
	// maxFlights is the number of unanswered requests at which sends wait, and so form larger batches.
	maxFlights = 8
	countTime  = time.Second // for which a number of partitions is kept
)

// batchKey is what the messages of a batch agree in.
type batchKey struct {
	queue     string
	partition int32
	priority  uint8
	delayed   bool
}

func (r *record) batchKey() batchKey {
	return batchKey{r.queue, r.partition, r.priority, r.delayMS > 0}
}

type member struct {
	send   *send
	record *record
}

// draft is a batch that is not encoded yet.
type draft struct {
	batchKey
	members []member
	bytes   int
	origin  *origin
}

func (d *draft) isFull() bool {
	return len(d.members) == batch.MaxCount || d.delayed && len(d.members) == maxDelayed
}

func (d *draft) add(s *send, r *record) {
	d.members = append(d.members, member{s, r})
	d.bytes += r.end - r.start
}

// flight is a request with the sends in it.
type flight struct {
	request link.Request
	sends   []*send
	drafts  []*draft
	wanted  int // sends that are not abandoned
	cost    int
	counts  bool // towards maxFlights, which a request does not, since it is confirmed late
}

type partitionCount struct {
	count int32
	until time.Time
}

// dispatch turns accepted sends into requests. Being one goroutine, it keeps their order.
func (p *Producer) dispatch(run *producerRun) {
	defer close(run.dispatched)
	counts := map[string]partitionCount{}
	p.mu.Lock()
	defer p.mu.Unlock()
	for p.mu.until(run.ctx, func() bool { return len(p.waiting) > 0 && (p.flights < maxFlights || p.hurry > 0) }) {
		if p.config.Linger > 0 {
			lingering, cancel := context.WithTimeout(run.ctx, p.config.Linger)
			p.mu.until(lingering, func() bool { return p.hurry > 0 || p.held >= batchBytes })
			cancel()
		}
		round := p.waiting
		p.waiting = nil
		for _, s := range round {
			s.taken = true
		}
		p.mu.Unlock()
		if len(counts) > 4096 || !p.point.link.Up() { // without a connection, sends wait where each can be given up alone
			clear(counts)
		}
		errs := make([]error, len(round))
		for i, s := range round {
			errs[i] = p.choosePartitions(s, counts)
		}
		p.mu.Lock()
		for i, s := range round {
			if errs[i] != nil {
				p.finish(s, errs[i])
			}
		}
		p.launchAll(round)
	}
}

func (p *Producer) choosePartitions(s *send, counts map[string]partitionCount) error {
	var count int32
	for i := range s.records {
		r := &s.records[i]
		if i == 0 || r.queue != s.records[i-1].queue {
			known := counts[r.queue]
			if time.Now().After(known.until) || r.partition >= known.count {
				n, err := p.countPartitions(s, r.queue)
				if err != nil {
					return err
				}
				known = partitionCount{n, time.Now().Add(countTime)}
				counts[r.queue] = known
			}
			count = known.count
		}
		switch {
		case r.partition >= count:
			return badArgument("partition", "%s has no partition %d: it has %d", r.queue, r.partition, count)
		case r.partition < 0 && (count == 1 || r.attributes&batch.HasKey != 0):
			r.partition = int32(r.hash % uint32(count))
		}
	}
	return nil
}

// countPartitions asks the server, for as long as the send lasts.
func (p *Producer) countPartitions(s *send, queue string) (int32, error) {
	select {
	case <-s.done:
		return 0, s.err
	default:
	}
	call := &wire.PartitionCountCall{Destination: queue}
	request := &link.Request{Body: call}
	select {
	case answer := <-p.point.submit(request):
		if answer.Err != nil {
			return 0, answer.Err
		}
	case <-s.done:
		p.point.link.Withdraw(request)
		return 0, s.err
	}
	if call.Result < 1 || call.Result > math.MaxInt32 {
		return 0, newError(CodeServerError, "", "the server says that %s has %d partitions", queue, call.Result)
	}
	return int32(call.Result), nil
}

// launchAll writes a request for each batch of single sends, and for each other send.
func (p *Producer) launchAll(round []*send) {
	limit := int(min(batchBytes, p.point.link.Welcome().MaxFrameBytes/2))
	var shared []*draft
	open := map[batchKey]*draft{}
	launchShared := func() {
		for _, d := range shared {
			f := &flight{drafts: []*draft{d}}
			for _, each := range d.members {
				f.sends = append(f.sends, each.send)
			}
			p.launch(f)
		}
		shared = nil
		clear(open)
	}
	for _, s := range round {
		switch {
		case s.ended:
		case s.shares:
			r := &s.records[0]
			d := open[r.batchKey()]
			if d == nil || d.isFull() || d.bytes+r.end-r.start > limit {
				d = &draft{batchKey: r.batchKey()}
				shared, open[d.batchKey] = append(shared, d), d
			}
			d.add(s, r)
		default:
			launchShared()
			p.launch(&flight{sends: []*send{s}, drafts: s.drafts()})
		}
	}
	launchShared()
}

// drafts splits a list into batches.
func (s *send) drafts() (drafts []*draft) {
	open := map[batchKey]*draft{}
	var d *draft
	for i := range s.records {
		r := &s.records[i]
		if d == nil || d.batchKey != r.batchKey() {
			d = open[r.batchKey()]
		}
		if d == nil || d.isFull() {
			if d = (&draft{batchKey: r.batchKey()}); i == 0 {
				d.members = make([]member, 0, len(s.records))
			}
			drafts, open[d.batchKey] = append(drafts, d), d
		}
		d.add(s, r)
	}
	return drafts
}

// number returns the first sequence number of a flight.
func (p *Producer) number(f *flight) (uint64, error) {
	s, count := f.sends[0], uint64(0)
	for _, d := range f.drafts {
		count += uint64(len(d.members))
	}
	sequence := p.next
	switch {
	case s.sequence != nil:
		sequence = uint64(*s.sequence)
		// The batches of a list are numbered one after the other, so only whole lists can be compared.
		splits := func(numbers map[string]int64) (int64, bool) {
			n, found := numbers[s.records[0].queue]
			return n, found && *s.sequence <= n && n < *s.sequence+int64(count)-1
		}
		if n, split := splits(p.doubtful); split {
			return 0, badArgument("sequence", "the numbers up to %d may be stored, and the list has them and others", n).
				advise("Send the unanswered list again as it was, or start the producer again")
		}
		if last, split := splits(p.last); split {
			return 0, badArgument("sequence", "the numbers up to %d are stored, and the list has some of them and others", last).
				advise("Begin the list at LastSequence + 1")
		}
	case sequence+count <= batch.MaxSequence+1:
	case p.config.Name != "":
		return 0, badArgument("sequence", "the producer has used up its sequence numbers").advise("Give it another name")
	default:
		p.id, p.next, sequence = rand.Uint64N(batch.MaxSequence+1), 0, 0
	}
	p.next = max(p.next, sequence+count)
	return sequence, nil
}

func (p *Producer) launch(f *flight) {
	sequence, err := p.number(f)
	if err == nil {
		s := f.sends[0]
		body := &wire.Send{Settlements: s.settlements, Asks: s.asks}
		id := batch.ID{BornMS: time.Now().UnixMilli(), Producer: p.id, Sequence: sequence}
		for _, d := range f.drafts {
			body.Items = append(body.Items, p.seal(d, id))
			id.Sequence += uint64(len(d.members))
		}
		f.request = link.Request{Body: body, Uses: s.uses, Done: func(a link.Answer) { p.land(f, a) }}
		if s.transactionID != "" {
			f.request.Body = p.preparation(s.transactionID, body.Items[0])
		}
		err = p.point.link.Submit(&f.request)
	}
	if err != nil {
		for _, s := range f.sends {
			p.finish(s, err)
		}
		return
	}
	for _, s := range f.sends {
		f.cost, s.cost, s.flight = f.cost+s.cost, 0, f
		if s.shares || len(f.drafts) > 1 { // the batches have what is needed of it
			s.data = nil
		}
	}
	if f.wanted, f.counts = len(f.sends), !f.sends[0].asks; f.counts {
		p.flights++
	}
}

// seal encodes a batch.
func (p *Producer) seal(d *draft, id batch.ID) wire.SendItem {
	if d.delayed {
		slices.SortStableFunc(d.members, func(a, b member) int { return cmp.Compare(a.record.delayMS, b.record.delayMS) })
	}
	s := d.members[0].send
	data := s.data
	inPlace := s.begun && len(d.members) == len(s.records) && (len(d.members) == 1 || !s.shares && !d.delayed)
	if !inPlace {
		data = batch.Begin(make([]byte, 0, batch.HeaderBytes+len(sharedHeaders())+5+d.bytes), sharedHeaders(), len(d.members))
	}
	d.origin = &origin{id: id, hasID: true, bornHost: bornHost(), partition: int(d.partition), baseOffset: -1}
	header := batch.Header{ID: id, Attributes: p.codec, Count: len(d.members), Epoch: uint32(p.epoch)}
	var timing wire.Timing
	for i, each := range d.members {
		r := each.record
		r.origin, r.index = d.origin, int32(i)
		header.Attributes |= r.attributes
		due := id.BornMS + r.delayMS
		if d.delayed {
			timing.Dues = binary.BigEndian.AppendUint64(timing.Dues, uint64(due))
		}
		if r.expireMS > 0 && (r.expireMS >= due || s.asks) {
			timing.Expires = true
			header.Attributes |= batch.Expires
		}
		if !inPlace {
			data = append(data, each.send.data[r.start:r.end]...)
		}
	}
	item := wire.SendItem{Destination: d.queue, Batch: batch.Seal(data, header), Priority: wire.Optional(int64(d.priority))}
	if partition := int64(d.partition); partition >= 0 {
		item.Partition = &partition
	}
	if d.delayed || timing.Expires {
		item.Timing = &timing
	}
	if p.isUnique(s) {
		item.Unique = &wire.Unique{Key: wire.Optional(s.key)}
		if p.config.Name != "" {
			item.Unique.Producer, item.Unique.Epoch, item.Unique.Sequence = &p.config.Name, p.epoch, int64(id.Sequence)
		}
	}
	return item
}

// land takes the answer to a flight.
func (p *Producer) land(f *flight, answer link.Answer) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for i, placed := range answer.Stored.Placements {
		d := f.drafts[i]
		o, queue := d.origin, d.queue
		end := int64(o.id.Sequence) + int64(len(d.members)) - 1
		last, hasLast := p.last[queue]
		o.partition, o.baseOffset, o.storeMS, o.durability = int(placed.Partition), placed.BaseOffset, placed.StoreMS, placed.Durability
		if original := placed.Original; original != nil {
			id := batch.ID{BornMS: original.First, Producer: uint64(original.Second), Sequence: uint64(original.Third)}
			o.id, o.duplicate = id, id != o.id || !answer.Repeated // a resend that finds its first attempt is none
		}
		if hasLast && end <= last && f.sends[0].sequence != nil {
			o.duplicate = true
		} else if p.last != nil && !o.duplicate {
			p.last[queue] = max(last, end)
		}
	}
	p.retire(f)
	for _, s := range f.sends {
		if data := s.data; answer.Err == nil && cap(data) >= pooledBytes {
			listBuffers.Put(&data)
		}
		s.data = nil
		p.finish(s, answer.Err)
	}
}

func (p *Producer) retire(f *flight) {
	p.held -= f.cost
	if f.counts {
		p.flights--
	}
	p.mu.broadcast()
}
