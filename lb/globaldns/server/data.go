package server

import (
	"iter"
	"math/rand/v2"
	"strings"
	"sync"
	"sync/atomic"

	"causeway/lb/globaldns"
)

// data is what the server answers from. Names are lower-case, without a final dot.
type data struct {
	// rateLimit is settings.RateLimit, for use without the lock.
	rateLimit atomic.Int64

	mu       sync.RWMutex
	fed      bool
	settings globaldns.Settings
	// zones has the names of settings.Zones.
	zones   []string
	records map[string]*record
	// below counts the records under each name, to find empty non-terminals.
	below map[string]int
	// elsewhere holds the names that only peers declare, and elsewhereBelow counts them
	// like below.
	elsewhere      map[string]globaldns.Elsewhere
	elsewhereBelow map[string]int
	// failing holds the targets that fail their probes.
	failing map[string]bool
}

// record is a record with the state of its selection.
type record struct {
	*globaldns.Record
	// draws is for A and AAAA, which clients ask for in turn.
	draws [2]atomic.Uint64
}

// goldenRatio is 2^64/φ. Its multiples are spread evenly, so even a few dozen
// answers follow the weights, which random draws would not.
const goldenRatio = 0x9e3779b97f4a7c15

func (r *record) draw(ipv6 bool) uint64 {
	if ipv6 {
		return r.draws[1].Add(goldenRatio)
	}
	return r.draws[0].Add(goldenRatio)
}

func (d *data) apply(u globaldns.Update) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if u.Replace || d.records == nil {
		d.records = map[string]*record{}
		d.below = map[string]int{}
		d.elsewhere = map[string]globaldns.Elsewhere{}
		d.elsewhereBelow = map[string]int{}
	}
	if u.Settings != nil {
		d.fed, d.settings, d.zones = true, *u.Settings, nil
		d.rateLimit.Store(int64(u.Settings.RateLimit))
		for _, zone := range u.Settings.Zones {
			d.zones = append(d.zones, zone.Name)
		}
	}
	for _, name := range u.Gone {
		d.remove(name)
	}
	for name, where := range u.Elsewhere {
		d.remove(name)
		d.elsewhere[name] = where
		countBelow(d.elsewhereBelow, name, 1)
	}
	for _, r := range u.Records {
		if d.records[r.Name] == nil {
			d.remove(r.Name)
			added := &record{}
			start := rand.Uint64()
			added.draws[0].Store(start)
			added.draws[1].Store(start)
			d.records[r.Name] = added
			countBelow(d.below, r.Name, 1)
		}
		d.records[r.Name].Record = r
	}
}

func (d *data) remove(name string) {
	if d.records[name] != nil {
		delete(d.records, name)
		countBelow(d.below, name, -1)
	}
	if d.elsewhere[name] != 0 {
		delete(d.elsewhere, name)
		countBelow(d.elsewhereBelow, name, -1)
	}
}

func countBelow(counts map[string]int, name string, change int) {
	for parent := range ancestors(name) {
		counts[parent] += change
		if counts[parent] == 0 {
			delete(counts, parent)
		}
	}
}

// ancestors yields the names above name, nearest first.
func ancestors(name string) iter.Seq[string] {
	return func(yield func(string) bool) {
		for {
			_, parent, ok := strings.Cut(name, ".")
			if !ok || !yield(parent) {
				return
			}
			name = parent
		}
	}
}

// find returns a name's record, or that of the longest wildcard above it.
//
// A wildcard matches as in the Gateway API: at any depth. Under RFC 4592, another
// record would hide it from its own ancestors and descendants, so one tenant's
// route could take names away from another's.
func (d *data) find(name, zone string) *record {
	if r := d.records[name]; r != nil || globaldns.Reserved(name, zone) {
		return r
	}
	for parent := range ancestors(name) {
		if !globaldns.Within(parent, zone) {
			break
		}
		if r := d.records["*."+parent]; r != nil {
			return r
		}
	}
	return nil
}

func (d *data) health() globaldns.Health {
	return globaldns.Health{Clusters: d.settings.Clusters, Failing: d.failing}
}
