package balance

import (
	"time"

	"causeway/lb"
)

// RTT returns the last known RTT to the endpoint's cluster, or 0. It is at most
// [lb.MaxTimeoutRTT].
func (e *Endpoint) RTT() time.Duration { return e.port.table.lastRTT(e.Target().Cluster) }

// MaxRTT returns the highest RTT of the port's endpoints.
func (p *Port) MaxRTT() (rtt time.Duration) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, cluster := range p.byRTT {
		rtt = max(rtt, p.table.lastRTT(cluster))
	}
	return rtt
}

func (t *Table) lastRTT(cluster string) time.Duration {
	value, _ := t.lastRTTs.Load(cluster)
	rtt, _ := value.(time.Duration)
	return min(rtt, lb.MaxTimeoutRTT)
}
