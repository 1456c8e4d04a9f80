package balance

import (
	"flag"
	"os"
	"testing"
)

// TestMain gives the property tests a fixed seed, unless -rapid.seed or RAPID_SEED sets
// one. Their thresholds are statistical.
func TestMain(m *testing.M) {
	if os.Getenv("RAPID_SEED") == "" {
		_ = flag.Set("rapid.seed", "1")
	}
	os.Exit(m.Run())
}
