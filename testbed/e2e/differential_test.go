package e2e

import (
	"cmp"
	"math/rand/v2"
	"os"
	"strconv"
	"testing"
	"time"

	"causeway/identity"
	"causeway/internal/dev/testenv"
	"causeway/testbed"
)

// The differential tests apply random policies, and compare the verdicts of
// "policy explain" with real packets. These variables change a run:
const (
	seedVariable   = "CAUSEWAY_SEED" // a number, or "random"
	roundsVariable = "CAUSEWAY_ROUNDS"
	// binaryVariable names a clustermesh binary to test instead of the source.
	binaryVariable = "CAUSEWAY_DIFFERENTIAL_BINARY"
)

func TestExplainAgreesWithPackets(t *testing.T) {
	testenv.Release(t, testenv.Policy)
	t.Parallel()
	runDifferential(t, testbed.Options{}, 1, 6)
}

func TestExplainAgreesWithPacketsAtLength(t *testing.T) {
	testenv.Release(t, testenv.Policy)
	t.Run("IPv4", func(t *testing.T) { runDifferential(t, testbed.Options{}, 2, 60) })
	t.Run("IPv6", func(t *testing.T) { runDifferential(t, testbed.Options{Underlay: testbed.UnderlayIPv6}, 3, 30) })
	t.Run("unencrypted", func(t *testing.T) {
		runDifferential(t, testbed.Options{Encryption: identity.EncryptOff}, 4, 20)
	})
	t.Run("native", func(t *testing.T) { runDifferential(t, hybridRouting(withFilteredNode(testbed.Options{})), 5, 20) })
}

// extraRounds may be added until every kind of case was both allowed and denied,
// so that an unlucky seed does not fail.
const extraRounds = 30

func runDifferential(t *testing.T, o testbed.Options, seed, rounds uint64) {
	if os.Getenv(seedVariable) == "random" {
		seed = rand.Uint64N(1e9)
	} else {
		seed = numberFrom(t, seedVariable, seed)
	}
	rounds = numberFrom(t, roundsVariable, rounds)
	o.Binary = os.Getenv(binaryVariable)
	t.Logf("seed %d, %d rounds", seed, rounds)
	began := time.Now()
	b := newDiffBed(t, o)
	t.Logf("the test-bed is ready after %v", time.Since(began).Round(time.Second))
	c := newComparison(b)
	for round := uint64(1); round <= rounds+extraRounds; round++ {
		if round > rounds && (t.Failed() || len(c.unexercised()) == 0) {
			break
		}
		// A round does not depend on how many numbers the earlier ones have drawn.
		dice := diffDice{policyDice{rand.New(rand.NewPCG(seed, round))}, b}
		policies := dice.policySet()
		b.enforce(policies)
		if o.Routing != "" {
			b.awaitNativePair()
		}
		// Lookups come first, because they change what FQDN rules allow.
		mismatches := c.compare(dice.lookups())
		mismatches = append(mismatches, c.compare(dice.cases())...)
		if len(mismatches) > 0 {
			t.Errorf("round %d: explain and packets disagree; repeat with %s=%d %s=%d\n%s\n%s",
				round, seedVariable, seed, roundsVariable, round, describeMismatches(mismatches), policies)
		}
	}
	t.Logf("seed %d: %s", seed, c)
	if kinds := c.unexercised(); len(kinds) > 0 {
		t.Errorf("these kinds were not both allowed and denied: %q", kinds)
	}
}

func numberFrom(t *testing.T, variable string, fallback uint64) uint64 {
	n, err := strconv.ParseUint(cmp.Or(os.Getenv(variable), strconv.FormatUint(fallback, 10)), 10, 64)
	if err != nil {
		t.Fatalf("%s must be a number: %v", variable, err)
	}
	return n
}
