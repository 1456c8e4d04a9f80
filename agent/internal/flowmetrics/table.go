package flowmetrics

import (
	"unicode/utf8"

	"causeway/flow"
)

// other replaces label values that exceed a limit.
const other = "other"

const (
	// maxPerPair bounds a metric's series between two workloads, so that a port
	// scan or random DNS names use up little of the metric's limit.
	maxPerPair = 64
	// maxValueLength exceeds the longest DNS and Kubernetes name.
	maxValueLength = 255
	// idleSweeps is the number of sweeps that a series survives without updates.
	idleSweeps = 15
)

// ends are a series' source and destination.
type ends [2]flow.Vertex

var otherEnds = ends{{Cluster: other, Namespace: other, Workload: other}, {Cluster: other, Namespace: other, Workload: other}}

// A pair is shared by all series with the same ends. Their keys then hold a
// pointer instead of six strings.
type pair struct {
	ends
	series [metricCount]int32
}

// A path is the ends of a record, and their pair once it has been looked up.
type path struct {
	ends
	pair *pair
}

// labels are a series' values besides the ends.
type labels struct {
	values [4]string
	// port is the value after the last string, for the ports metric.
	port int32
}

const otherPort = -1

type key struct {
	pair *pair
	labels
}

type series struct {
	count uint64
	// sweep is the table's sweep count at the last update.
	sweep uint32
	// http is set for the HTTP metrics only.
	http *httpSeries
}

// A tenant is a source namespace's use of a metric.
type tenant struct {
	metric             id
	cluster, namespace string
}

// table holds the series. An update that would need a series beyond a limit
// loses detail step by step, so sums by the remaining labels stay right: first
// the port or DNS name, then the ends, then all values.
type table struct {
	limit     int
	series    [metricCount]map[key]*series
	overflows [metricCount]uint64
	pairs     map[ends]*pair
	tenants   map[tenant]int
	// others has the ends "other", and is not in pairs.
	others *pair
	sweeps uint32
}

func newTable(limit int) *table {
	t := &table{limit: limit, pairs: map[ends]*pair{}, tenants: map[tenant]int{}, others: &pair{ends: otherEnds}}
	for m := range t.series {
		t.series[m] = map[key]*series{}
	}
	return t
}

// add increases a series, unless n is 0.
func (t *table) add(m id, p *path, n uint64, l labels) *series {
	if n == 0 {
		return nil
	}
	if p.pair == nil {
		p.pair = t.pairs[p.ends]
	}
	s := t.series[m][key{p.pair, l}]
	if s == nil {
		s = t.place(m, p, l)
	}
	s.count += n
	s.sweep = t.sweeps
	return s
}

// place creates a series, or returns the one that stands in for it.
func (t *table) place(m id, p *path, l labels) *series {
	if t.admits(m, p, l, maxPerPair) {
		return t.create(m, p, l)
	}
	t.overflows[m]++
	if coarse := l.coarse(m); coarse != l {
		l = coarse
		if s := t.series[m][key{p.pair, l}]; s != nil {
			return s
		}
		if t.admits(m, p, l, maxPerPair+maxPerPair/4) {
			return t.create(m, p, l)
		}
	}
	s := t.series[m][key{t.others, l}]
	if s == nil && (int(t.others.series[m]) >= t.limit/4 || !l.valid()) {
		l = labels{port: otherPort}
		for i := metrics[m].joined - 1; i < len(l.values); i++ {
			l.values[i] = other
		}
		s = t.series[m][key{t.others, l}]
	}
	if s == nil {
		s = t.create(m, &path{pair: t.others}, l)
	}
	return s
}

// admits reports whether there is room for a series. The last quarter of a
// metric is reserved for namespaces that use little of it.
func (t *table) admits(m id, p *path, l labels, perPair int32) bool {
	used := len(t.series[m]) - int(t.others.series[m])
	switch {
	case used >= t.limit, p.ends == otherEnds:
		return false
	case !metrics[m].ends:
	case p.pair != nil && p.pair.series[m] >= perPair:
		return false
	case used >= t.limit*3/4 && t.tenants[tenantOf(m, &p.ends)] >= t.limit/16:
		return false
	}
	return l.valid() && p.valid()
}

func tenantOf(m id, e *ends) tenant { return tenant{m, e[0].Cluster, e[0].Namespace} }

func (t *table) create(m id, p *path, l labels) *series {
	if p.pair == nil {
		p.pair = &pair{ends: p.ends}
		t.pairs[p.ends] = p.pair
	}
	p.pair.series[m]++
	t.tenants[tenantOf(m, &p.pair.ends)]++
	s := &series{}
	t.series[m][key{p.pair, l}] = s
	return s
}

// sweep removes idle series.
func (t *table) sweep() {
	t.sweeps++
	for m, all := range t.series {
		for k, s := range all {
			if t.sweeps-s.sweep > idleSweeps {
				t.remove(id(m), k)
			}
		}
	}
}

func (t *table) remove(m id, k key) {
	delete(t.series[m], k)
	owner := tenantOf(m, &k.pair.ends)
	if t.tenants[owner]--; t.tenants[owner] == 0 {
		delete(t.tenants, owner)
	}
	if k.pair.series[m]--; k.pair.series == [metricCount]int32{} {
		delete(t.pairs, k.pair.ends)
	}
}

// coarse returns l without the values that a client can choose freely.
func (l labels) coarse(m id) labels {
	switch m {
	case ports:
		l.port = otherPort
	case dnsQueries, dnsResponses:
		l.values[3] = other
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
