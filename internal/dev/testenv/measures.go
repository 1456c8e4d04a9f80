package testenv

import (
	"strings"
	"sync"
	"testing"
)

// measuring has the names of the tests that have called Measures.
var measuring sync.Map

// Measures declares that an end-to-end test checks a performance target, so that
// "go tool task promises" also runs it. Like [Release], it must be called by the test
// function itself.
func Measures(t testing.TB) {
	measuring.Store(t.Name(), true)
}

// CheckMeasures fails a test or its subtest unless the test has called [Measures].
func CheckMeasures(t testing.TB) {
	t.Helper()
	name, _, _ := strings.Cut(t.Name(), "/")
	if _, declared := measuring.Load(name); !declared {
		t.Errorf("%s checks a performance target: call testenv.Measures at its start", name)
	}
}
