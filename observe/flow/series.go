package flow

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"causeway/internal/validate"
)

// SeriesStep is the time that one [Point] covers.
const SeriesStep = 15 * time.Second

// Series is the traffic of one cluster's clients to a Service's backends in one cluster.
type Series struct {
	// From is the cluster whose nodes have chosen the backends and counted the traffic.
	From string `json:"from"`
	// To is empty for traffic that was sent to no backend.
	To string `json:"to,omitempty"`
	// Points has the steps with traffic, oldest first. The last may be in progress.
	Points []Point `json:"points"`
}

// Point counts the traffic of one [SeriesStep], as a [Tally] does.
type Point struct {
	// Start is in Unix seconds, and is a multiple of the step.
	Start       int64  `json:"start"`
	Connections uint64 `json:"connections,omitempty"`
	Requests    uint64 `json:"requests,omitempty"`
	Failures    uint64 `json:"failures,omitempty"`
	// Bytes is the sum of both directions.
	Bytes uint64 `json:"bytes,omitempty"`
}

// Add adds the counts of o to p.
func (p *Point) Add(o Point) {
	p.Connections += o.Connections
	p.Requests += o.Requests
	p.Failures += o.Failures
	p.Bytes += o.Bytes
}

// Attempts is as [Tally.Attempts].
func (p Point) Attempts() uint64 { return max(p.Connections+p.Requests, p.Failures) }

// CheckService rejects a name that is not NAMESPACE/NAME. Its error wraps [ErrInvalid].
func CheckService(service string) error {
	namespace, name, _ := strings.Cut(service, "/")
	if validate.Name("namespace", namespace) != nil || name == "" || len(name) > maxServiceName {
		return fmt.Errorf("%w: service %.80q: want NAMESPACE/NAME", ErrInvalid, service)
	}
	return nil
}

// maxServiceName is the limit of any Kubernetes object's name.
const maxServiceName = 253

// mergeSeries sums the series between the same clusters, and sorts them.
func mergeSeries(all []Series) (merged []Series) {
	type ends struct{ from, to string }
	sums := map[ends]map[int64]Point{}
	for _, s := range all {
		key := ends{s.From, s.To}
		if sums[key] == nil {
			sums[key] = map[int64]Point{}
		}
		for _, p := range s.Points {
			p.Add(sums[key][p.Start])
			sums[key][p.Start] = p
		}
	}

	byStart := func(a, b Point) int { return cmp.Compare(a.Start, b.Start) }
	for key, points := range sums {
		merged = append(merged, Series{key.from, key.to, slices.SortedFunc(maps.Values(points), byStart)})
	}
	slices.SortFunc(merged, func(a, b Series) int { return cmp.Or(cmp.Compare(a.From, b.From), cmp.Compare(a.To, b.To)) })
	return merged
}
