package lb

import (
	"fmt"
	"slices"
	"strings"
)

// This file finds the valid annotations that would send clients to a standby.

// CheckMerged returns an error if a Service wants its clients in another cluster, but is not
// global, so that they would all get the local backends.
//
// Without AnnotationGlobal only a strict order counts, because others also steer global DNS.
func CheckMerged(s *Service, self string) error {
	global, decided := s.Annotations[AnnotationGlobal]
	isStrict := s.Annotations[AnnotationFailoverStrict] == "true"
	if s.Global || global == "false" || (!decided && !isStrict) {
		return nil
	}

	options, _ := parseL7(s.Annotations, AffinityNone) // Invalid ones are handled elsewhere.
	preference := Preference{Weights: options.Weights, Failover: options.Failover}
	switch rank, _ := preference.rank(Candidate{Cluster: self}); {
	case rank == 0:
		return nil
	case decided:
		return fmt.Errorf("it prefers another cluster, but cannot be global, so its clients would use %s", self)
	}
	return fmt.Errorf(`%s prefers %s, but the Service is not global, so its clients would use %s: add %s: "true"`,
		AnnotationFailover, options.Failover[0], self, AnnotationGlobal)
}

// CheckPrimary returns an error if a strict order misspells the cluster that should have the
// connections. Any other unknown name is skipped, because that primary may be disconnected.
func (v ServiceView) CheckPrimary(isPeer func(cluster string) bool) error {
	s := v.governing()
	if s == nil || !s.Global {
		return nil
	}
	annotations, _ := v.routedAnnotations(s)
	if annotations[AnnotationFailoverStrict] != "true" {
		return nil
	}

	var options L7Options
	_ = parseFailover(&options, annotations[AnnotationFailover]) // It is then empty.

	for _, name := range options.Failover {
		if v.Of(name) != nil {
			return nil
		}
		if name == v.Self || isPeer(name) {
			continue
		}

		for _, d := range v.Declared {
			if d.Global && !slices.Contains(options.Failover, d.Cluster) && isSlip(name, d.Cluster) {
				return fmt.Errorf("%s names %s, which is not connected, and omits %s: correct the name, or list both",
					AnnotationFailover, name, d.Cluster)
			}
		}
	}
	return nil
}

// isSlip reports whether typed is name with one letter left out or added, or two swapped. Other
// small differences are common among real clusters, as in prod-1 and prod-2, or use1 and usw1.
func isSlip(typed, name string) bool {
	short := typed
	long := name
	if len(short) > len(long) {
		short, long = long, short
	}

	i := 0
	for i < len(short) && short[i] == long[i] {
		i++
	}
	short = short[i:]
	long = long[i:]

	hasDigit := func(text string) bool { return strings.ContainsAny(text, "0123456789") }
	if len(long) == len(short)+1 {
		return long[1:] == short && !hasDigit(long[:1])
	}
	return len(long) == len(short) && len(long) >= 2 && !hasDigit(long[:2]) &&
		long[0] == short[1] && long[1] == short[0] && long[2:] == short[2:]
}
