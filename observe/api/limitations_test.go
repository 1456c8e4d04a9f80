package api

import (
	"testing"

	"causeway/internal/problem"
)

func TestOnlyLimitationsCanBeAcknowledged(t *testing.T) {
	if err := CheckAcknowledged(problem.Limitations()); err != nil {
		t.Error(err)
	}
	for _, id := range []string{problem.Etcd, "client-ip-preserve", ""} {
		if CheckAcknowledged([]string{id}) == nil {
			t.Errorf("%q was accepted", id)
		}
	}
}
