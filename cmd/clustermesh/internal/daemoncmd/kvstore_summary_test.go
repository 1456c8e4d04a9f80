package daemoncmd

import (
	"strings"
	"testing"

	"causeway/observe/api"
)

func TestRestoreAccountsForEveryEntry(t *testing.T) {
	for want, done := range map[string]api.Restored{
		"nothing was missing":    {Same: 9},
		"6 were already present": {Written: 3, Same: 6},
		"8 were already present": {Same: 8, Other: []string{"key"}},
		"left out 4 that agents recreate or that are explained below": {Written: 3, Same: 2},
	} {
		if got := restoreSummary(9, &done); !strings.HasSuffix(got, want) {
			t.Errorf("%+v: got %q, want it to end in %q", done, got, want)
		}
	}
}
