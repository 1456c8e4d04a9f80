package flow

import (
	"hash/maphash"
	"maps"
	"slices"
	"time"

	"causeway/lb"
)

// MaxWindow is how far back a graph reaches.
const MaxWindow = 15 * time.Minute

// A node counts at most maxSeries edges, each direction separately. Beyond
// maxPortSeries new edges have no port, so that a port scan cannot fill the table.
const (
	maxSeries     = 2048
	maxPortSeries = 1536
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
}

type seriesKey struct {
	// EdgeKey has no Service, which would cost an allocation for each record.
	EdgeKey
	service lb.Name
	ingress bool
}

func (k seriesKey) edge() EdgeKey {
	if k.service != (lb.Name{}) {
		k.Service = k.service.Namespace + "/" + k.service.Name
	}
	return k.EdgeKey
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

var edgeSeed = maphash.MakeSeed()

// tallyOf returns what a record adds to its edge. Bytes come from connections
// only, because a request's bytes are part of a connection's.
func tallyOf(r *Record) (t Tally) {
	if r.Kind == KindRequest && r.Request != nil {
		t.Requests, t.Latency = 1, r.Request.Latency
		if q := r.Request; q.Status == 0 || q.Status >= 500 || q.GRPC != nil && *q.GRPC != 0 {
			t.Errors = 1
		}
	}
	switch {
	case r.Verdict == Dropped && r.Kind == KindDrop:
		t.Drops = 1
	case r.Verdict == Dropped && r.Kind != KindConnection:
		t.Drops, t.Denials = 1, 1
	case r.Kind == KindConnection && r.Verdict != Redirected && r.Destination.who().WorkloadKind != ServiceKind:
		// Of a proxied or forwarded connection, the leg to the backend counts.
		t.Counts = r.Added
		if r.Event == Opened {
			t.Connections = 1
		}
	}
	return t
}

// Vertex returns the end's vertex in a graph.
func (e End) Vertex() Vertex {
	who := e.who()
	return Vertex{Cluster: who.Cluster, Namespace: who.Namespace, Workload: who.Workload}
}

func (t *edgeTable) add(r *Record, now time.Time) {
	tally := tallyOf(r)
	if tally == (Tally{}) {
		return
	}
	key := seriesKey{EdgeKey{From: r.Source.Vertex(), To: r.Destination.Vertex(), Protocol: r.Protocol, Port: r.Destination.Port}, lb.Name{}, r.Direction == Ingress}
	if r.Service != nil {
		key.service = r.Service.Name
	}
	t.sweep(now)
	s := t.find(key, now)
	if s == nil {
		return
	}
	s.last = now
	for i, res := range resolutions {
		bucket, cells := now.UnixNano()/int64(res.bucket), s.cells[i]
		if len(cells) == 0 || cells[len(cells)-1].bucket != bucket {
			first := bucket - int64(res.window/res.bucket)
			cells = slices.DeleteFunc(cells, func(c cell) bool { return c.bucket < first || c.bucket >= bucket })
			cells = append(cells, cell{bucket: bucket})
			s.cells[i] = cells
		}
		cells[len(cells)-1].add(tally)
	}
}

// find returns the series for a key, or nil if the table is full.
func (t *edgeTable) find(key seriesKey, now time.Time) *series {
	s := t.series[key]
	if s == nil && len(t.series) >= maxPortSeries {
		key.Port = 0
		s = t.series[key]
	}
	switch {
	case s != nil:
	case len(t.series) >= maxSeries:
		t.omit(key, now)
	default:
		if t.series == nil {
			t.series, t.omitted = map[seriesKey]*series{}, map[uint64]time.Time{}
		}
		s = &series{}
		t.series[key] = s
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
	maps.DeleteFunc(t.omitted, func(_ uint64, at time.Time) bool { return now.Sub(at) > MaxWindow })
	for key, s := range t.series {
		switch idle := now.Sub(s.last); {
		case idle > MaxWindow:
			delete(t.series, key)
		case idle > time.Minute && len(t.series) >= maxPortSeries:
			delete(t.series, key)
			t.omit(key, s.last)
		}
	}
}

// graph returns an edge for each series, with only Egress or Ingress set.
func (t *edgeTable) graph(now time.Time, window time.Duration) Graph {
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
				sum.add(c.Tally)
			}
		}
		switch {
		case sum == Tally{}:
		case key.ingress:
			g.Edges = append(g.Edges, Edge{EdgeKey: key.edge(), Ingress: sum})
		default:
			g.Edges = append(g.Edges, Edge{EdgeKey: key.edge(), Egress: sum})
		}
	}
	for _, at := range t.omitted {
		if now.Sub(at) <= g.Window {
			g.Omitted++
		}
	}
	return g
}
