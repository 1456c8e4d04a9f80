package api

import (
	"fmt"
	"slices"
	"strings"

	"causeway/internal/problem"
)

// CheckAcknowledged rejects an ID that is not among the [problem.Limitations].
func CheckAcknowledged(ids []string) error {
	for _, id := range ids {
		if !slices.Contains(problem.Limitations(), id) {
			return fmt.Errorf("%q cannot be acknowledged: want one of %s", id, strings.Join(problem.Limitations(), ", "))
		}
	}
	return nil
}
