// Package testenv lets a test declare its tier and what it needs from the
// machine.
//
// A test without a declaration is a unit test and needs only Go. Any other test
// starts with one:
//
//	func TestRestore(t *testing.T) {
//		testenv.Release(t, testenv.Store)
//		testenv.Tools(t, "nft")
//
// Unlike build tags, declarations keep every test compiled and vetted. The
// runner in internal/dev/cmd/runtests reads them from the source, so [Merge] and
// [Release] must be called by the test function itself.
package testenv

import (
	"flag"
	"os"
	"slices"
	"testing"
)

// A Tier is a set of tests. Each tier includes those before it in [Tiers].
type Tier string

const (
	TierUnit    Tier = "unit"    // go test ./...
	TierDefault Tier = "default" // go tool task test:default
	TierMerge   Tier = "merge"   // .ci/run
	TierRelease Tier = "release" // go tool task test:release
)

// Tiers lists the tiers from the smallest to the largest.
var Tiers = []Tier{TierUnit, TierDefault, TierMerge, TierRelease}

// TierVariable is the environment variable that selects a tier. Without it the
// unit tier runs, or the tests named with -run whatever their tier.
const TierVariable = "CAUSEWAY_TIER"

// MachineVariable is set by the runner to a digest of the kernel and installed
// tools. Tests with a declaration read it, which makes it part of the key under
// which Go caches their results.
const MachineVariable = "CAUSEWAY_MACHINE"

// An Area groups slow tests by the part of the product that they protect. Its
// value is its name in lower case.
type Area string

const (
	Store        Area = "store"
	Mesh         Area = "mesh"
	Datapath     Area = "datapath"
	L7           Area = "l7"
	Policy       Area = "policy"
	Scenarios    Area = "scenarios"
	Distance     Area = "distance" // latency, loss and partial partitions
	Upgrade      Area = "upgrade"  // from the previous release, and back
	Testbed      Area = "testbed"
	Large        Area = "large" // big inputs, without the race detector
	Kubernetes   Area = "kubernetes"
	ControlPlane Area = "controlplane" // tests that kill API servers
	Install      Area = "install"
	Migrate      Area = "migrate" // against the charts and CRDs of Cilium and MetalLB
	Conformance  Area = "conformance"
	Gateway      Area = "gateway"
	Flows        Area = "flows"
	Matrix       Area = "matrix"       // every feature in every mode
	Applications Area = "applications" // examples/, with the real programs
	Hosts        Area = "hosts"        // VMs, containers and external servers as backends
	Nodes        Area = "nodes"        // real kubeadm nodes
	PKI          Area = "pki"          // real Vault, cert-manager and SPIRE, which CI never runs
)

// Areas lists the areas in the order in which a release run takes them.
var Areas = []Area{
	Store, Mesh, Datapath, L7, Policy, Scenarios, Distance, Upgrade, Testbed, Large,
	Kubernetes, ControlPlane, Install, Migrate, Conformance, Gateway, Flows, Matrix, Applications, Hosts, Nodes, PKI,
}

// Default puts a test in the default tier. [Root] and [Tools] imply it.
func Default(t testing.TB) {
	t.Helper()
	require(t, TierDefault, "go tool task test:default")
}

// Merge puts a test in the tier that CI runs.
func Merge(t testing.TB, _ Area) {
	t.Helper()
	require(t, TierMerge, "go tool task test:merge")
}

// Release puts a test in an area of the release tier.
func Release(t testing.TB, area Area) {
	t.Helper()
	require(t, TierRelease, "go tool task test:release AREA="+string(area))
}

func require(t testing.TB, tier Tier, command string) {
	t.Helper()
	if !Includes(t, tier) {
		t.Skipf("%s%s (%s)", SkipTier, tier, command)
	}
}

// Includes reports whether this run includes a tier. It is for tests that try
// more variants in larger tiers.
func Includes(t testing.TB, tier Tier) bool {
	t.Helper()
	_ = os.Getenv(MachineVariable)
	selected := Tier(os.Getenv(TierVariable))
	if selected == "" {
		selected = TierUnit
		if _, benchmark := t.(*testing.B); benchmark || flag.Lookup("test.run").Value.String() != "" {
			selected = TierRelease
		}
	}
	rank := slices.Index(Tiers, selected)
	if rank < 0 {
		t.Fatalf("%s=%s is not a tier: use one of %v", TierVariable, selected, Tiers)
	}
	if testing.Short() {
		rank = min(rank, slices.Index(Tiers, TierDefault))
	}
	return slices.Index(Tiers, tier) <= rank
}
