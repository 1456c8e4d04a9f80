package pods

import (
	"encoding/json"
	"iter"
	"net/netip"
	"path/filepath"
	"slices"

	"causeway/agent/internal/statefile"
	"causeway/identity"
)

// maxFreed bounds the record of freed IPs, which an IPv6 CIDR would let grow forever.
// It covers a dual-stack node with a /23. In a larger CIDR, the forgotten IPs are
// reused before the remembered ones, which were all freed later.
const maxFreed = 1024

// freedIPs lists the IPs that this node's pods have given up, least recently freed
// first. Other nodes may still send a former pod's traffic to them, so they are
// reused last. It is not safe for concurrent use.
//
// The order survives a reboot. In chained mode the other plugin chooses, so a pod may return at its
// former IP, and is a backend as soon as it is attached if its slice still says ready.
type freedIPs struct {
	list []identity.Departure
	// unsaved is true if the file lacks an entry of list.
	unsaved bool
}

func (c *Config) freedFile() string { return filepath.Join(filepath.Dir(c.File), "freed-ips.json") }

// add records that an endpoint is gone.
func (f *freedIPs) add(ep identity.Endpoint) {
	f.remove(ep.Addresses())
	for _, a := range ep.Addresses() {
		f.list = append(f.list, identity.DepartureOf(ep.ID(), a))
	}
	f.list = f.list[max(0, len(f.list)-maxFreed):]
	f.unsaved = true
}

// remove forgets IPs that are in use again. The file may keep them, because the
// endpoints' file takes precedence.
func (f *freedIPs) remove(addresses []netip.Addr) {
	f.list = slices.DeleteFunc(f.list, func(d identity.Departure) bool { return slices.Contains(addresses, d.IP) })
}

// choose returns the first candidate that was never freed, or else the one that was
// freed least recently. It returns the zero Addr if there is none.
func (f *freedIPs) choose(candidates iter.Seq[netip.Addr]) netip.Addr {
	order := make(map[netip.Addr]int, len(f.list))
	for i, d := range f.list {
		order[d.IP] = i
	}

	var oldest netip.Addr
	for a := range candidates {
		at, freed := order[a]
		if !freed {
			return a
		}
		if !oldest.IsValid() || at < order[oldest] {
			oldest = a
		}
	}
	return oldest
}

// loadFreed reads the record. Without one, the endpoints of the previous run still
// tell which IPs were in use last.
func (r *registry) loadFreed() {
	_, _ = statefile.Load("freed-ips.json", r.cfg.freedFile(), r.cfg.Log, statefile.JSON(&r.freed.list))
	for _, d := range r.freed.list {
		r.pools.skip(d.IP)
	}
}

// saveFreed must precede a write of the endpoints, so that after a power cut each IP
// that was in use is in one of the files.
func (r *registry) saveFreed() {
	if !r.freed.unsaved {
		return
	}
	r.freed.unsaved = false

	data, _ := json.Marshal(r.freed.list) // cannot fail
	if err := statefile.Save(r.cfg.freedFile(), data); err != nil {
		r.cfg.Log.Warn("failed to save the freed pod IPs; will retry", "error", err)
	}
}

// Departures lists the pods that have left this node, and whose IPs no other pod has
// taken since.
func (p *Pods) Departures() []identity.Departure {
	r := p.registry
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.Clone(r.freed.list)
}
