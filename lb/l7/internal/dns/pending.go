package dns

import (
	"cmp"
	"net"
	"net/netip"
	"sync"
	"time"

	"github.com/miekg/dns"

	"causeway/internal/share"
	"causeway/lb/l7/gate"
)

const (
	// DefaultMaxPending keeps a pod's share below the number of source ports that
	// the datapath has for its queries.
	DefaultMaxPending = 16384
	// maxEvicted limits the queries that have lost their slot, but whose
	// goroutines have not closed their sockets yet.
	maxEvicted = 32
	// tooManyPending is the drop reason of a query that was given up.
	tooManyPending = "too many pending DNS queries"
)

// request is a query over UDP, from its arrival until it is answered or given up.
type request struct {
	query []byte
	from  netip.AddrPort
	slot  share.Slot[*request]

	mu      sync.Mutex
	server  net.Conn // while it waits for the response
	evicted bool
}

// evict ends the wait for a response.
func (r *request) evict() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.evicted = true
	if r.server != nil {
		r.server.SetDeadline(time.Unix(1, 0))
	}
	return true
}

// setServer sets the socket that evict interrupts. It must be cleared before
// another query can reuse that socket.
func (r *request) setServer(server net.Conn) (evicted bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.server = server
	return r.evicted
}

// pendingQueries bounds the queries of all pods. Beyond a pod's share, the
// heaviest pod loses its oldest query, which is the least likely to be answered.
type pendingQueries struct {
	pool    share.Pool[*request]
	running chan struct{} // one for each query, including the evicted ones
}

func (p *Proxy) queries() *pendingQueries {
	p.initPending.Do(func() {
		p.pending.pool.Capacity, p.pending.pool.Evict = cmp.Or(p.MaxPending, DefaultMaxPending), (*request).evict
		p.pending.running = make(chan struct{}, p.pending.pool.Capacity+maxEvicted)
	})
	return &p.pending
}

// Usage describes the pending queries over UDP.
func (p *Proxy) Usage() share.Usage { return p.queries().pool.Usage() }

// begin counts r until end is called. It waits only for evicted queries to end.
func (q *pendingQueries) begin(r *request) {
	q.running <- struct{}{}
	r.slot.Value = r
	if _, ok := q.pool.Take(&r.slot, r.from.Addr(), share.New); !ok {
		r.evict()
	}
	q.pool.SetEvictable(&r.slot, true)
}

func (q *pendingQueries) end(r *request) {
	q.pool.Release(&r.slot)
	<-q.running
}

// giveUp answers an evicted query with SERVFAIL, so that its client need not
// wait for a timeout.
func (p *Proxy) giveUp(v *gate.Verdict, r *request, reply func([]byte)) {
	var query dns.Msg
	_ = query.Unpack(r.query) // It may be cut off after the question.
	response, err := new(dns.Msg).SetRcode(&query, dns.RcodeServerFailure).Pack()
	if err == nil && len(query.Question) > 0 && !query.Response {
		p.recordWithReason(v, r.from, response, false, tooManyPending)
		reply(response)
	}
}
