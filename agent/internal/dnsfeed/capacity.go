package dnsfeed

import (
	"math"
	"time"

	"github.com/cilium/statedb"

	"causeway/clustermesh/table"
	"causeway/lb"
	"causeway/lb/globaldns"
)

// capacity counts the local backends of a Service that has a threshold, so that a
// change to one visits no other.
type capacity struct {
	// counted has the backends that are not terminating, by key.
	counted  map[string]place
	byPlace  map[place]int
	byFamily map[lb.Family]int
	ramp     lb.Ramp
}

type place struct {
	node   string
	family lb.Family
}

func (c *capacity) update(b lb.Backend, gone bool) {
	key := table.BackendKey(b)
	if at, ok := c.counted[key]; ok {
		delete(c.counted, key)
		c.add(at, -1)
	}
	if !gone && !b.Terminating {
		c.counted[key] = place{b.Node, lb.FamilyOf(b.Address)}
		c.add(c.counted[key], 1)
	}
}

func (c *capacity) add(at place, n int) {
	c.byFamily[at.family] += n
	c.byPlace[at] += n
	if c.byPlace[at] == 0 {
		delete(c.byPlace, at)
	}
}

// count counts a dual-stack pod once.
func (c *capacity) count(downNodes []string) (ready, total int) {
	for family, n := range c.byFamily {
		total = max(total, n)
		for _, node := range downNodes {
			n -= c.byPlace[place{node, family}]
		}
		ready = max(ready, n)
	}
	return ready, total
}

// shortfall returns a Service's globaldns.Host.Shortfall, and advances its ramp.
func (t *term) shortfall(read statedb.ReadTxn, name lb.Name, s *service) int {
	view := lb.ServiceView{Self: t.cfg.Cluster, Declared: t.cfg.Tables.ServicesNamed(read, name)}
	local := view.Of(view.Self)
	preference := view.Preference()
	if local == nil || !preference.Spills() {
		s.capacity = nil
		return 0
	}
	if s.capacity == nil {
		s.capacity = &capacity{counted: map[string]place{}, byPlace: map[place]int{}, byFamily: map[lb.Family]int{}}
		for b := range t.cfg.Tables.EachBackendFrom(read, view.Self, name) {
			s.capacity.update(b, false)
		}
	}
	ready, total := s.capacity.count(t.nodes.downNames)
	fraction := preference.Capacity(ready, total+int(local.Unready))
	s.capacity.ramp = s.capacity.ramp.Advance(fraction, time.Now())
	if ready == 0 {
		return 0 // Its readiness already ranks the cluster lower.
	}
	return min(100-int(math.Round(fraction*float64(100-s.capacity.ramp.Withheld))), globaldns.MaxShortfall)
}
