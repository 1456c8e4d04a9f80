package api

import (
	"fmt"
	"slices"
	"strings"
)

// Limitations lists the IDs of the problems that an administrator can acknowledge. They
// follow from the environment, and only degrade a node.
func Limitations() []string {
	return []string{ProblemClientIPPreserved, ProblemNotFIPS}
}

// CheckAcknowledged rejects an ID that is not among the [Limitations].
func CheckAcknowledged(ids []string) error {
	for _, id := range ids {
		if !slices.Contains(Limitations(), id) {
			return fmt.Errorf("%q cannot be acknowledged: want one of %s", id, strings.Join(Limitations(), ", "))
		}
	}
	return nil
}

// AddLimitation adds p to Acknowledged if its ID is listed, and otherwise to Degraded.
func (s *Status) AddLimitation(p Problem, acknowledged []string) {
	if slices.Contains(acknowledged, p.ID) {
		s.Acknowledged = append(s.Acknowledged, p)
		return
	}
	s.AddDegraded(p.ID, p.Message+"; or acknowledge this limitation")
}
