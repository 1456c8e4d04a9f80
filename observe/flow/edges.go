package flow

import (
	"hash/maphash"
	"maps"
	"slices"
	"strings"
	"time"

	"causeway/lb"
	"causeway/lb/outcome"
)

// MaxWindow is how far back a graph reaches.
const MaxWindow = 15 * time.Minute

// A node counts at most maxSeries edges, each direction separately. Beyond
// maxPortSeries new edges have no port, so that a port scan cannot fill the table.
// At most maxHostSeries have a DNS name, so that a crawler cannot either.
const (
	maxSeries     = 2048
	maxPortSeries = 1536
	maxHostSeries = 256
	maxOmitted    = 4096
)

// resolutions are the bucket sizes, each with the longest window that it serves.
var resolutions = [...]struct{ bucket, window time.Duration }{
	{5 * time.Second, time.Minute},
	{time.Minute, MaxWindow},
}

// edgeTable counts one node's traffic in time buckets.
type edgeTable struct {
	series map[seriesKey]*series
	// omitted has the time at which each edge, by hash, was last left out.
	omitted map[uint64]time.Time
	swept   time.Time
	// hosts counts the series with a DNS name.
	hosts int
	// services has the same traffic by Service, in shorter steps.
	services serviceTable
}

// seriesKey is an EdgeKey in the form that records have, so that making one does
// not allocate.
type seriesKey struct {
	from, to            workload
	host, parent, route string
	service             lb.Name
	protocol            string
	port                uint16
	ingress             bool
}

type workload struct{ cluster, namespace, name string }

func workloadOf(e End) workload {
	who := e.who()
	return workload{who.Cluster, who.Namespace, who.Workload}
}

func (w workload) vertex() Vertex {
	return Vertex{Cluster: w.cluster, Namespace: w.namespace, Workload: w.name}
}

func keyOf(r *Record, w Witness) seriesKey {
	key := seriesKey{
		from: workloadOf(r.Source), to: workloadOf(r.Destination), host: r.Destination.Host(),
		protocol: r.Protocol, port: r.Destination.Port, ingress: !r.atSource(w),
	}
	if r.Service != nil {
		key.service = r.Service.Name
	}
	if name, ok := r.Unresolved(); ok { // It is that Service's failure, not the DNS server's.
		key.service = name
		key.to = workload{key.from.cluster, name.Namespace, name.Name}
		key.host = ""
	}
	if q := r.Request; q != nil {
		key.route = q.Route
		if key.ingress { // At the source, the parent is the Service.
			key.parent = q.Parent
		}
	}
	return key
}

// edge returns the key of an edge that a node of the cluster has counted.
func (k seriesKey) edge(cluster string) EdgeKey {
	e := EdgeKey{From: k.from.vertex(), To: k.to.vertex(), Protocol: k.protocol, Port: k.port, Route: k.route}
	e.To.Host = k.host
	if k.service != (lb.Name{}) {
		e.Service = k.service.Namespace + "/" + k.service.Name
	}
	if kind, name, ok := strings.Cut(k.parent, "/"); ok {
		e.Gateway = Vertex{Cluster: cluster, Kind: kind, Workload: name}
		if namespace, name, ok := strings.Cut(name, "/"); ok {
			e.Gateway.Namespace = namespace
			e.Gateway.Workload = name
		}
	}
	return e
}

type series struct {
	last time.Time
	// cells holds the buckets with traffic, oldest first, for each resolution.
	cells [len(resolutions)][]cell
}

type cell struct {
	bucket int64
	Tally
}

const statusSwitchingProtocols = 101

var edgeSeed = maphash.MakeSeed()

// tallyOf returns what a record adds to its edge. Bytes come from connections
// only, because a request's bytes are part of a connection's.
func tallyOf(r *Record, c Count) (t Tally) {
	switch {
	case r.Verdict == Dropped && r.Kind == KindDrop:
		t.Drops = 1
	case r.Verdict == Dropped && r.Kind != KindConnection:
		t.Drops = 1
		t.Denials = 1
	case r.Kind == KindConnection && !r.EndsAtProxy():
		t.Counts = r.Added
	}
	if c.Witness == Proxy {
		return t
	}

	if c.Failure != "" {
		t.Failures.Add(c.Failure, 1)
	}
	if c.Connection {
		t.Connections = 1
	}
	if c.Request && r.Request != nil {
		t.Requests = 1
		if r.Request.Status != statusSwitchingProtocols { // It would be the lifetime of a WebSocket.
			t.Latency = r.Request.Latency
		}
		if c.Failure != "" && c.Failure != outcome.FailureDenied {
			t.Errors = 1
		}
	}
	return t
}

// Vertex returns the end's vertex in a graph, without a Host.
func (e End) Vertex() Vertex {
	who := e.who()
	return Vertex{Cluster: who.Cluster, Namespace: who.Namespace, Workload: who.Workload}
}

// Host returns the DNS name of an external end, or "". Of several names, it is the
// one that the other end has used last.
func (e End) Host() string {
	if who := e.who(); len(who.Names) > 0 && who.Cluster == "" {
		return who.Names[0]
	}
	return ""
}

func (t *edgeTable) add(r *Record, now time.Time) {
	count := r.Count()
	tally := tallyOf(r, count)
	if tally == (Tally{}) {
		return
	}
	t.sweep(now)
	if count.Witness != Backend {
		t.services.add(r, &tally, now)
	}

	s := t.find(keyOf(r, count.Witness), now)
	if s == nil {
		return
	}
	s.last = now
	for i, res := range resolutions {
		bucket := now.UnixNano() / int64(res.bucket)
		cells := s.cells[i]
		if len(cells) == 0 || cells[len(cells)-1].bucket != bucket {
			first := bucket - int64(res.window/res.bucket)
			cells = slices.DeleteFunc(cells, func(c cell) bool { return c.bucket < first || c.bucket >= bucket })
			cells = append(cells, cell{bucket: bucket})
			s.cells[i] = cells
		}
		cells[len(cells)-1].Add(tally)
	}
}

// find returns the series for a key, or nil if the table is full.
func (t *edgeTable) find(key seriesKey, now time.Time) *series {
	s := t.series[key]
	if s == nil && key.host != "" && (t.hosts >= maxHostSeries || len(t.series) >= maxPortSeries) {
		key.host = ""
		s = t.series[key]
	}
	if s == nil && len(t.series) >= maxPortSeries {
		key.port = 0
		s = t.series[key]
	}
	switch {
	case s != nil:
	case len(t.series) >= maxSeries:
		t.omit(key, now)
	default:
		if t.series == nil {
			t.series = map[seriesKey]*series{}
			t.omitted = map[uint64]time.Time{}
		}
		s = &series{}
		t.series[key] = s
		if key.host != "" {
			t.hosts++
		}
	}
	return s
}

func (t *edgeTable) omit(key seriesKey, at time.Time) {
	key.ingress = false
	hash := maphash.Comparable(edgeSeed, key)
	if _, known := t.omitted[hash]; known || len(t.omitted) < maxOmitted {
		t.omitted[hash] = at
	}
}

// sweep removes expired edges, and idle ones if space is short.
func (t *edgeTable) sweep(now time.Time) {
	if now.Sub(t.swept).Abs() < resolutions[0].bucket {
		return
	}
	t.swept = now
	t.services.sweep(now)
	maps.DeleteFunc(t.omitted, func(_ uint64, at time.Time) bool { return now.Sub(at) > MaxWindow })
	t.hosts = 0
	for key, s := range t.series {
		switch idle := now.Sub(s.last); {
		case idle > MaxWindow:
			delete(t.series, key)
		case idle > time.Minute && len(t.series) >= maxPortSeries:
			delete(t.series, key)
			t.omit(key, s.last)
		case key.host != "":
			t.hosts++
		}
	}
}

// graph returns an edge for each series, with only Egress or Ingress set.
func (t *edgeTable) graph(cluster string, now time.Time, window time.Duration) Graph {
	level := 0
	for resolutions[level].window < window {
		level++
	}
	size := int64(resolutions[level].bucket)
	first := now.Add(-window).UnixNano() / size
	g := Graph{Window: now.Sub(time.Unix(0, first*size))}
	for key, s := range t.series {
		var sum Tally
		for _, c := range s.cells[level] {
			if c.bucket >= first {
				sum.Add(c.Tally)
			}
		}
		switch {
		case sum == Tally{}:
		case key.ingress:
			g.Edges = append(g.Edges, Edge{EdgeKey: key.edge(cluster), Ingress: sum})
		default:
			g.Edges = append(g.Edges, Edge{EdgeKey: key.edge(cluster), Egress: sum})
		}
	}
	for _, at := range t.omitted {
		if now.Sub(at) <= g.Window {
			g.Omitted++
		}
	}
	return g
}
