package lb

import (
	"errors"
	"math"
	"slices"
	"strconv"
	"strings"
	"time"
)

// AnnotationMinReady sets a [Threshold].
const AnnotationMinReady = "causeway.io/min-ready"

// Threshold is how many ready backends clusters need to keep all of their traffic.
// At most one field is set.
//
// Clusters of equal rank are counted together, and a weighted cluster passes its shortfall to the
// other weighted ones. If all are short, they share the traffic in proportion to what each would
// keep. While a cluster's etcd is down, its peers use its last number of unready pods. In global
// DNS, each cluster applies the threshold of its own Service. Where the hints of topology-mode Auto
// apply, the proxy ignores unready pods and a threshold that is a count.
type Threshold struct {
	Percent int `json:"percent,omitempty"`
	Count   int `json:"count,omitempty"`
}

// IsZero reports whether the threshold is unset.
func (t Threshold) IsZero() bool { return t == Threshold{} }

func (t Threshold) applyTo(p *Preference) {
	p.MinReady = float64(t.Percent) / 100
	p.MinCount = t.Count
}

// parseMinReady reads "70%" or "10".
func parseMinReady(o *L7Options, value string) error {
	digits, percent := strings.CutSuffix(value, "%")
	switch n, err := strconv.ParseUint(digits, 10, 32); {
	case err != nil || n == 0 || n > 100_000 || (percent && n > 100):
		return errors.New(`a percentage from 1% to 100%, or a number of backends from 1 to 100000`)
	case percent:
		o.MinReady = Threshold{Percent: int(n)}
	default:
		o.MinReady = Threshold{Count: int(n)}
	}
	return nil
}

// Spills reports whether a cluster can lose traffic while it has a ready backend.
func (p *Preference) Spills() bool { return p.MinReady > 0 || p.MinCount > 0 }

// Preference returns how the service's connections choose among clusters.
func (v ServiceView) Preference() Preference {
	o, _ := v.l4()
	return o.preference
}

// CountsUnready reports whether anything may depend on s.Unready.
func (s *Service) CountsUnready() bool { return s.Global || s.Annotations[AnnotationMinReady] != "" }

// Readiness holds what a cluster's targets do not tell.
type Readiness struct {
	Cluster string `json:"cluster"`
	// Unready is from its [Service], and Withheld from its [Ramp].
	Unready  int `json:"unready,omitempty"`
	Withheld int `json:"withheld,omitempty"`
}

// WithReadiness returns a copy of candidates that includes their readiness.
func WithReadiness(candidates []Candidate, all []Readiness) []Candidate {
	candidates = slices.Clone(candidates)
	for _, r := range all {
		// A cluster without a total is drained.
		i := slices.IndexFunc(candidates, func(c Candidate) bool {
			return c.Cluster == r.Cluster && c.Total > 0
		})
		if i >= 0 {
			candidates[i].Total += r.Unready
			candidates[i].Withheld = r.Withheld
		}
	}
	return candidates
}

// readiness lists the clusters that have unready pods or are ramping up.
func readiness(v ServiceView, port PortKey) (all []Readiness) {
	for _, s := range byID(v.participants()) {
		if r := (Readiness{s.Cluster, int(s.Unready), v.Ramps[port][s.Cluster].Withheld}); r.Unready+r.Withheld > 0 {
			all = append(all, r)
		}
	}
	return all
}

// Candidates returns the Counts of a whole port, including their readiness.
func (v ServiceView) Candidates(port PortKey) []Candidate {
	return WithReadiness(v.Counts[port], readiness(v, port))
}

// addReadiness sets a route's Readiness. Without a threshold it applies only to an
// affinity, because a failover order may stand for an active-passive service.
func addReadiness(v ServiceView, r *Route) {
	switch o := &r.Options; {
	case !r.Port.Whole():
		o.MinReady.Count = 0 // Like the number of unready pods, it is a whole cluster's.
	case !o.MinReady.IsZero() || o.Affinity != AffinityNone:
		r.Readiness = readiness(v, r.Port)
	}
}

// A cluster regains rampStep of its traffic per rampInterval.
const (
	rampStep     = 0.1
	rampInterval = time.Second
)

// Ramp limits how fast a cluster regains traffic, because all nodes return it at
// once, to pods that have just started. The zero value imposes no limit.
type Ramp struct {
	// Withheld is the percentage of the cluster's capacity that is not used yet. If
	// that is not 0, the ramp must be advanced again at Next.
	Withheld int
	Next     time.Time
	// lost is the fraction of its traffic that the cluster does not get.
	lost float64
}

// Advance returns the ramp's next state, given [Preference.Capacity].
func (r Ramp) Advance(capacity float64, now time.Time) Ramp {
	if capacity == 0 {
		return Ramp{lost: 1}
	}
	level := 1 - r.lost
	if level < capacity && !now.Before(r.Next) {
		level, r.Next = level+rampStep, now.Add(rampInterval)
	}
	level = min(level, capacity)
	r.lost = 1 - level
	r.Withheld = min(99, int(math.Round(100*(1-level/capacity))))
	return r
}
