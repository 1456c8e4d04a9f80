package main

import (
	"slices"

	"causeway/internal/dev/testenv"
)

// The race detector skips these directories and areas, for the given reasons.
// A single test declares its exemption with testenv.WithoutRace.
var (
	dirsWithoutRace = map[string]string{
		"internal/dev/rules": "it only reads the source",
		e2e:                  "the product runs in other processes",
		smoke:                "the product runs in other processes",
	}
	areasWithoutRace = map[testenv.Area]string{
		testenv.Large:   "big inputs take ten times as long, and sync.Pool drops objects",
		testenv.Nodes:   "the product runs in other processes",
		testenv.Testbed: "the product runs in other processes",
	}
)

// racy reports whether any step runs the test with the race detector.
func (t test) racy() bool {
	return !t.noRace && dirsWithoutRace[t.dir] == "" && areasWithoutRace[t.area] == ""
}

// concurrent are the packages that CI runs with the race detector: those whose
// goroutines share the most state. The release area "race" runs all packages.
// Keep out importers of client-go, which would be compiled a second time, and
// simulations such as gossip's, which take ten times as long.
var concurrent = []string{
	"agent/internal/flows", "agent/internal/resets", "agent/internal/sds", "agent/internal/links", "clustermesh/reconcile",
	"clustermesh", "observe/flow", "internal/wait/hedge", "lb/routing/proxyrecord",
	"kvstore/etcd", "kvstore/quota", "lb/l7/...", "tunnel/transit/...",
}

// slowWithRace are the tests of those packages that the race detector slows down most.
// CI runs them without it, and the release area "race" with it.
var slowWithRace = []string{
	// clustermesh and agent
	"TestLatestClaimWinsInAnyOrder", "TestTheCostOfOneEndpointsChange", "TestListingCommitsWholeServices",
	"TestMemoryStaysLevel", "TestTenThousandFailingRowsAreRetriedTogether",
	// kvstore
	"TestWatchThroughManyCrashes", "TestSharedWatchOfARestoredEtcd", "TestSlowReaderHoldsBackTheServer",
	"TestSlowLinkListsThroughProxies",
	// lb/l7
	"TestSessionsSurviveScalingAndWeights", "TestIdleConnectionsAreCheap", "TestIdleConnectionsOfHTTP2",
	"TestPlaceIsFreeWhenItsAnswerEnds", "TestBusyConnectionsLast", "TestUnaryCallsOfOneConnectionAreSpread",
	"TestOpenStreamsDoNotBlockChannel", "TestLongHeadsAreBounded", "TestLongErrorsArrive",
	"TestGRPCSpreadsOverClusters", "TestIssuanceIsBounded",
	// tunnel/transit
	"TestUDPStaysUnlessTCPIsBetter", "TestLossyUDPMovesAllNodesToTCP",
}

// concurrent reports whether CI runs the test with the race detector, unless it is exempt.
func (t test) concurrent() bool {
	return matches(concurrent, t.dir) && !slices.Contains(slowWithRace, t.name)
}
