package flow

import (
	"maps"
	"strings"
	"time"

	"causeway/lb"
)

const (
	// maxServiceRings bounds a serviceTable at about 3.5 MiB.
	maxServiceRings = 2048
	stepSeconds     = int64(SeriesStep / time.Second)
	// ringSteps includes the step that is in progress.
	ringSteps = int64(MaxWindow/SeriesStep) + 1
)

// serviceTable counts one node's traffic to Services over time. It gets no record of
// a [Backend], so the nodes' counts can simply be added.
//
// It does not use the edges' buckets, because a full edgeTable evicts idle edges.
// After a failover, those are the ones that show where the traffic went before.
type serviceTable struct {
	rings map[serviceKey]*ring
	// overflowed is when traffic was last left out because the table was full.
	overflowed time.Time
}

type serviceKey struct {
	service lb.Name
	// from has no name. A peer's view needs only its cluster and namespace.
	from workload
	// server is the backend's cluster, or empty if there was no backend.
	server string
}

// ring holds each step at its number modulo ringSteps.
type ring struct {
	last  time.Time
	steps [ringSteps]stepCounts
}

// stepCounts is a [Point] in less space.
type stepCounts struct {
	number                          uint32
	connections, requests, failures uint32
	bytes                           uint64
}

// serviceKeyOf returns false for a record that is not about a Service.
func serviceKeyOf(r *Record) (serviceKey, bool) {
	source := r.Source.who()
	key := serviceKey{from: workload{cluster: source.Cluster, namespace: source.Namespace}}
	if name, ok := r.Unresolved(); ok {
		key.service = lb.StoredName(name)
		return key, true
	}
	if r.Service == nil {
		return key, false
	}

	key.service = r.Service.Name
	if backend := r.Destination.who(); backend.WorkloadKind != ServiceKind {
		key.server = backend.Cluster
		if key.server == "" { // A backend outside the mesh belongs to the cluster that uses it.
			key.server, _, _ = strings.Cut(r.Node, "/")
		}
	}
	return key, true
}

func (t *serviceTable) add(r *Record, tally *Tally, now time.Time) {
	key, ok := serviceKeyOf(r)
	if !ok {
		return
	}

	counted := t.rings[key]
	if counted == nil {
		if len(t.rings) >= maxServiceRings {
			t.overflowed = now
			return
		}
		if t.rings == nil {
			t.rings = map[serviceKey]*ring{}
		}
		counted = &ring{}
		t.rings[key] = counted
	}
	counted.last = now

	number := uint32(now.Unix() / stepSeconds)
	step := &counted.steps[int64(number)%ringSteps]
	if step.number != number {
		*step = stepCounts{number: number}
	}
	step.connections += uint32(tally.Connections)
	step.requests += uint32(tally.Requests)
	step.bytes += tally.Bytes + tally.ReplyBytes
	if tally.Failures != (Failures{}) {
		step.failures++ // A record reports at most one.
	}
}

func (t *serviceTable) sweep(now time.Time) {
	maps.DeleteFunc(t.rings, func(_ serviceKey, r *ring) bool { return now.Sub(r.last) > MaxWindow+SeriesStep })
}

// read returns a Service's steps of the last [MaxWindow], in no order.
func (t *serviceTable) read(service lb.Name, now time.Time) map[serviceKey][]Point {
	all := map[serviceKey][]Point{}
	current := now.Unix() / stepSeconds
	for key, counted := range t.rings {
		if key.service != service {
			continue
		}
		for _, step := range &counted.steps {
			if age := current - int64(step.number); age < 0 || age >= ringSteps {
				continue
			}
			all[key] = append(all[key], Point{
				Start: int64(step.number) * stepSeconds, Bytes: step.bytes,
				Connections: uint64(step.connections), Requests: uint64(step.requests), Failures: uint64(step.failures),
			})
		}
	}
	return all
}
