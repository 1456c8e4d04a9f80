package relay

import (
	"cmp"
	"slices"
	"sync"

	"causeway/internal/wait"
)

// minRecordCost makes the limit on bytes also limit the number of records.
const minRecordCost = maxQueuedBytes / maxQueuedRecords

// fairQueue holds the records that a TCP link carries for other clusters, to or
// from a hub. Each cluster gets an equal share of the link's bytes (start-time
// fair queuing), and one that sends too much loses only its own records.
type fairQueue struct {
	// ready has a value while there may be a record.
	ready chan struct{}

	mu    sync.Mutex
	flows []*flow // only those with records
	cost  int
	// now is the virtual time, in bytes: the start of the last record taken.
	now uint64
	// finish has the end of each cluster's last record taken.
	finish map[uint8]uint64
}

type flow struct {
	cluster uint8
	records []*record
	cost    int
	start   uint64
}

func newFairQueue() *fairQueue {
	return &fairQueue{ready: make(chan struct{}, 1), finish: map[uint8]uint64{}}
}

func costOf(r *record) int { return max(len(r.bytes), minRecordCost) }

// push adds a record, and returns those that the longest queues lose to make room.
func (q *fairQueue) push(cluster uint8, r *record) (dropped []*record) {
	q.mu.Lock()
	defer q.mu.Unlock()
	i := slices.IndexFunc(q.flows, func(f *flow) bool { return f.cluster == cluster })
	if i < 0 {
		i = len(q.flows)
		q.flows = append(q.flows, &flow{cluster: cluster, start: max(q.now, q.finish[cluster])})
	}
	f := q.flows[i]
	f.records, f.cost, q.cost = append(f.records, r), f.cost+costOf(r), q.cost+costOf(r)
	for q.cost > maxQueuedBytes {
		dropped = append(dropped, q.take(slices.MaxFunc(q.flows, func(a, b *flow) int { return a.cost - b.cost })))
	}
	wait.Notify(q.ready)
	return dropped
}

// pop returns the next record, or nil. more is true if its cluster has others.
func (q *fairQueue) pop() (r *record, more bool) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if len(q.flows) == 0 {
		return nil, false
	}
	f := slices.MinFunc(q.flows, func(a, b *flow) int { return cmp.Compare(a.start, b.start) })
	r = q.take(f)
	q.now = f.start
	f.start += uint64(len(r.bytes))
	q.finish[f.cluster] = f.start
	if len(q.flows) > 0 {
		wait.Notify(q.ready)
	}
	return r, len(f.records) > 0
}

// take removes a flow's oldest record. It needs mu.
func (q *fairQueue) take(f *flow) *record {
	r := f.records[0]
	f.records[0] = nil
	f.records = f.records[1:]
	f.cost, q.cost = f.cost-costOf(r), q.cost-costOf(r)
	if len(f.records) == 0 {
		q.flows = slices.DeleteFunc(q.flows, func(other *flow) bool { return other == f })
	}
	return r
}

func (q *fairQueue) empty() bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	return len(q.flows) == 0
}
