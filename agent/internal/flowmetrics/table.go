package flowmetrics

import (
	"unicode/utf8"

	"causeway/observe/flow"
)

// other replaces label values that exceed a limit.
const other = "other"

const (
	// maxPerPair bounds a metric's series between two workloads, so that a port
	// scan uses up little of the metric's limit.
	maxPerPair = 64
	// maxOthers bounds a metric's series with the ends "other".
	maxOthers = 256
	maxRecent = 512
	// maxValueLength exceeds the longest DNS and Kubernetes name.
	maxValueLength = 255
	// idleSweeps is the number of sweeps that a series survives without updates.
	idleSweeps = 15
)

// ends are a series' source and destination.
type ends [2]flow.Vertex

var otherEnds = ends{
	{Cluster: other, Namespace: other, Workload: other}, {Cluster: other, Namespace: other, Workload: other},
}

// A pair holds the series with the same ends, in a list per metric. The lists are
// short, so a record costs one map lookup for all its metrics.
type pair struct {
	ends
	first [metricCount]*series
}

// A path is the ends of a record, and their pair once it has been looked up.
type path struct {
	ends
	who  [2]*flow.Who
	pair *pair
}

// labels are a series' values besides the ends.
type labels struct {
	// port follows the first value, for the ports metric only.
	port   int32
	values [4]string
}

const otherPort = -1

type series struct {
	labels
	next  *series
	count uint64
	// sweep is the table's sweep count at the last update.
	sweep uint32
	// http is set for the HTTP metrics only.
	http *httpSeries
}

// find returns the series with the labels, or nil and the length of the list.
func (p *pair) find(m id, l *labels) (s *series, length int) {
	if p == nil {
		return nil, 0
	}
	for s = p.first[m]; s != nil && s.labels != *l; s = s.next {
		length++
	}
	return s, length
}

// A tenant is a source namespace's use of a metric.
type tenant struct {
	metric             id
	cluster, namespace string
}

func tenantOf(m id, e *ends) tenant { return tenant{m, e[0].Cluster, e[0].Namespace} }

// table holds the series. An update that would need a series beyond a limit
// loses detail step by step, so sums by the remaining labels stay right: first
// the port or DNS name, then the ends, then all values.
type table struct {
	limit   int
	pairs   map[ends]*pair
	tenants map[tenant]int
	// recent caches pairs by the pointers that a pod's records share, which is
	// faster than hashing six strings.
	recent map[[2]*flow.Who]*pair
	// others has the ends "other", and none is for metrics without ends. They are
	// not in pairs.
	others, none *pair
	// used counts the series of each metric, except for those of others.
	used      [metricCount]int
	overflows [metricCount]uint64
	sweeps    uint32
	results   results
}

func newTable(limit int) *table {
	return &table{
		limit: limit, pairs: map[ends]*pair{}, tenants: map[tenant]int{}, recent: map[[2]*flow.Who]*pair{},
		others: &pair{ends: otherEnds}, none: &pair{}, results: results{byService: map[serviceName]*serviceResult{}},
	}
}

// add increases a series, unless n is 0.
func (t *table) add(m id, p *path, n uint64, l labels) *series {
	if n == 0 {
		return nil
	}
	if p.pair == nil {
		p.pair = t.lookUp(p)
	}
	s, siblings := p.pair.find(m, &l)
	if s == nil {
		s = t.createOrCoarsen(m, p, l, siblings)
	}
	s.count += n
	s.sweep = t.sweeps
	return s
}

func (t *table) lookUp(p *path) *pair {
	found := t.recent[p.who]
	if found != nil {
		return found
	}
	found = t.pairs[p.ends]
	if found != nil {
		if len(t.recent) >= maxRecent {
			clear(t.recent)
		}
		t.recent[p.who] = found
	}
	return found
}

// createOrCoarsen creates a series, or returns the one that stands in for it.
func (t *table) createOrCoarsen(m id, p *path, l labels, siblings int) *series {
	if (siblings < maxPerPair || p.pair == t.none) && t.admits(m, p, &l) {
		return t.create(m, p, l)
	}
	t.overflows[m]++
	if coarse := l.coarse(m); coarse != l {
		l = coarse
		if s, _ := p.pair.find(m, &l); s != nil {
			return s
		}
		if siblings < maxPerPair+maxPerPair/4 && t.admits(m, p, &l) {
			return t.create(m, p, l)
		}
	}
	s, siblings := t.others.find(m, &l)
	if s == nil && (siblings >= min(t.limit/4, maxOthers) || !l.valid()) {
		l = labels{port: otherPort}
		for i := metrics[m].joined - 1; i < len(l.values); i++ {
			l.values[i] = other
		}
		s, _ = t.others.find(m, &l)
	}
	if s == nil {
		s = t.others.insert(m, l)
	}
	return s
}

// admits reports whether there is room for a series. The last quarter of a metric is reserved
// for namespaces that use less than a sixteenth of it.
func (t *table) admits(m id, p *path, l *labels) bool {
	switch used := t.used[m]; {
	case used >= t.limit, p.ends == otherEnds:
		return false
	case used >= t.limit*3/4 && p.pair != t.none && t.tenants[tenantOf(m, &p.ends)] >= t.limit/16:
		return false
	}
	return l.valid() && p.valid()
}

func (t *table) create(m id, p *path, l labels) *series {
	if p.pair == nil {
		p.pair = &pair{ends: p.ends}
		t.pairs[p.ends] = p.pair
	}
	t.used[m]++
	t.tenants[tenantOf(m, &p.ends)]++
	return p.pair.insert(m, l)
}

// insert appends, so that old and busy series are found before those of a scan.
func (p *pair) insert(m id, l labels) *series {
	last := &p.first[m]
	for *last != nil {
		last = &(*last).next
	}
	*last = &series{labels: l}
	return *last
}

func (t *table) all(yield func(*pair) bool) {
	if !yield(t.others) || !yield(t.none) {
		return
	}
	for _, p := range t.pairs {
		if !yield(p) {
			return
		}
	}
}

// sweep removes idle series.
func (t *table) sweep() {
	t.sweeps++
	t.results.sweep(t.sweeps)
	clear(t.recent)
	for p := range t.all {
		for m := range metricCount {
			for link := &p.first[m]; *link != nil; {
				if s := *link; t.sweeps-s.sweep <= idleSweeps {
					link = &s.next
				} else {
					*link = s.next
					if p != t.others {
						t.release(m, p)
					}
				}
			}
		}
		if p.first == [metricCount]*series{} && t.pairs[p.ends] == p {
			delete(t.pairs, p.ends)
		}
	}
}

func (t *table) release(m id, p *pair) {
	t.used[m]--
	owner := tenantOf(m, &p.ends)
	t.tenants[owner]--
	if t.tenants[owner] == 0 {
		delete(t.tenants, owner)
	}
}

// coarse returns l without the values that a client can choose freely.
func (l labels) coarse(m id) labels {
	if m == ports {
		l.port = otherPort
	}
	return l
}

func (l *labels) valid() bool { return valid(l.values[:]...) }

func (e *ends) valid() bool {
	return valid(e[0].Cluster, e[0].Namespace, e[0].Workload, e[1].Cluster, e[1].Namespace, e[1].Workload)
}

func valid(values ...string) bool {
	for _, v := range values {
		if len(v) > maxValueLength || !utf8.ValidString(v) {
			return false
		}
	}
	return true
}
