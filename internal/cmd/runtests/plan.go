package main

import (
	"fmt"
	"runtime"
	"slices"
	"strings"

	"causeway/internal/testenv"
)

const e2e = "testbed/e2e"

// A step is one run of go test, or one task. Steps never overlap: on a small
// machine that would save little time, and starve API servers of CPU.
type step struct {
	name   string
	tier   testenv.Tier
	module string   // empty for the main module
	args   []string // of go test
	env    []string
	race   bool
	task   string // run instead of go test
	// tests must all report a result, or the step fails.
	tests []test
}

// ordinary reports whether go test ./... compiles the test.
func (t test) ordinary() bool { return t.module == "." && t.tag == "" }

// basic reports whether the test is in the unit or default tier. An end-to-end
// test is expensive, so it is in no tier unless it declares one.
func (t test) basic() bool {
	return t.ordinary() && (t.tier == testenv.TierDefault || t.tier == "" && t.dir != e2e)
}

func (t test) kubernetesBed() bool {
	return t.dir == e2e && strings.HasPrefix(t.name, "TestKubernetes")
}

// racy reports whether the race detector is worth its cost. It is not for tests
// that watch other processes, and not for those that only compute.
func (t test) racy() bool {
	return !slices.Contains([]string{".", e2e, "internal/apicheck"}, t.dir) &&
		t.area != testenv.Large && t.area != testenv.Testbed
}

// waiting are the packages whose tests take longest. They start first, so that
// no CPU is idle at the end.
var waiting = []string{"./datapath", "./kvstore", "./tunnel", "./clustermesh/gossip"}

func defaultSteps(all []test) []step {
	return []step{
		whole("default: unit and kernel tests", testenv.TierDefault, false,
			filter(all, func(t test) bool { return t.basic() && t.dir != e2e })),
		named("default: test-beds", testenv.TierDefault,
			filter(all, func(t test) bool { return t.basic() && t.dir == e2e })),
	}
}

// mergeSteps are the steps that CI adds to the default tier.
func mergeSteps(all []test) []step {
	race := whole("merge: unit tests with -race", testenv.TierUnit, true,
		filter(all, func(t test) bool { return t.basic() && t.racy() }))
	client := named("merge: the client-only build", testenv.TierUnit, filter(all, func(t test) bool { return t.tag == "!linux || client" }))
	client.args, client.race = append(client.args, "-tags=client"), false
	return append([]step{race, client}, byPackage("merge", testenv.TierMerge,
		filter(all, func(t test) bool { return t.ordinary() && t.tier == testenv.TierMerge }))...)
}

// areaNames lists the areas that tests declare, then the whole suites.
func areaNames() (names []string) {
	for _, area := range testenv.Areas {
		names = append(names, string(area))
	}
	return append(names, "clsact", "race", "modules", "clients", "sig-network", "policy-suites", "kernels", "machine", "promises")
}

func releaseSteps(all []test, areas []string) (steps []step, err error) {
	for _, area := range areas {
		if !slices.Contains(areaNames(), area) {
			return nil, fmt.Errorf("there is no area %q: use changed, or any of %s", area, strings.Join(areaNames(), ", "))
		}
		steps = append(steps, areaSteps(all, area)...)
	}
	return steps, nil
}

func areaSteps(all []test, area string) []step {
	name := "release " + area
	suite := func(t test) bool { return t.tag == "promises" && strings.HasPrefix(t.name, "TestPolicySuite") }
	switch area {
	case "clsact":
		s := named(name, testenv.TierRelease, filter(all, func(t test) bool { return t.basic() && t.dir == "datapath" }))
		s.race = false
		return []step{s}
	case "race":
		return []step{whole(name, testenv.TierDefault, true, filter(all, func(t test) bool { return t.basic() && t.racy() }))}
	case "modules":
		// With the flags that Kubernetes is built with, little is compiled again.
		kubernetes := moduleStep(name, "testbed/kubernetes", all)
		kubernetes.env = []string{"CGO_ENABLED=0", "GOFLAGS=-trimpath"}
		return []step{kubernetes, moduleStep(name, "deploy/package", all)}
	case "clients", "kernels":
		return []step{{name: name, task: "test:" + area}}
	case "sig-network":
		return []step{{name: name, task: "test:kubernetes"}}
	case "policy-suites":
		return []step{{name: name, task: "test:policy", tests: filter(all, suite)}}
	case "machine":
		return []step{{name: name, task: "test:machine", tests: filter(all, func(t test) bool { return t.name == "TestMachine" })}}
	case "promises":
		s := named(name, testenv.TierRelease, filter(all, func(t test) bool {
			return t.dir == e2e && (t.tag == "promises" && !suite(t) || slices.Contains(measuring, t.name))
		}))
		s.args, s.env = append(s.args, "-tags=promises", "-parallel=1"), []string{holdPromises}
		return []step{s}
	}
	return byPackage(name, testenv.TierRelease, filter(all, func(t test) bool {
		return t.ordinary() && t.tier == testenv.TierRelease && t.area == testenv.Area(area)
	}))
}

// holdPromises makes tests fail when they miss a performance target.
const holdPromises = "CAUSEWAY_PROMISES=1"

// measuring are the end-to-end tests that check performance targets as they go.
var measuring = []string{
	"TestJoin", "TestJoinAndLeaveAgainAndAgain", "TestPeerGoneForGood", "TestStoreAwayUnderTraffic",
	"TestNothingInTheClear", "TestL7", "TestNarrowPathIsNoProblem", "TestPathNarrowsUnderTransfer",
	"TestKubernetesPropagation", "TestSameRanges", "TestScenarios", "TestScenariosWithSameRanges",
	"TestPoliciesOfNames", "TestPoliciesOfNewPods", "TestGatewayPropagation", "TestGatewayKeepsServing",
	"TestLostTransitLink",
	"TestTransitNodeKill",
	"TestTransitHeals",
}

// customStep runs the default tier of the given packages, or the tests that
// -run names whatever their tier.
func customStep(args []string) step {
	s := step{name: strings.Join(args, " "), tier: testenv.TierDefault, args: append([]string{"-p=1"}, args...)}
	if slices.ContainsFunc(args, func(a string) bool { return a == "-run" || strings.HasPrefix(a, "-run=") }) {
		s.tier = testenv.TierRelease
	}
	return s
}

func moduleStep(name, module string, all []test) step {
	return step{
		name: name + ": " + module, tier: testenv.TierRelease, module: module, args: []string{"-p=1", "./..."},
		tests: filter(all, func(t test) bool { return t.module == module && t.tag == "" }),
	}
}

// whole runs the packages of some tests, and lets the tier select.
func whole(name string, tier testenv.Tier, race bool, tests []test) step {
	all := packages(tests)
	first := filter(waiting, func(p string) bool { return slices.Contains(all, p) })
	rest := filter(all, func(p string) bool { return !slices.Contains(first, p) })
	// Many tests wait for timers, so one package more than CPUs keeps them busy.
	parallel := fmt.Sprint("-p=", runtime.NumCPU()+1)
	return step{name: name, tier: tier, race: race, tests: tests, args: slices.Concat([]string{parallel}, first, rest)}
}

// named runs exactly the given tests of one package.
func named(name string, tier testenv.Tier, tests []test) step {
	var names []string
	for _, t := range tests {
		names = append(names, t.name)
	}
	parallel := "-parallel=2" // test-beds at a time
	if slices.ContainsFunc(tests, test.kubernetesBed) {
		parallel = "-parallel=4" // tests on the one shared bed
	}
	return step{
		name: name, tier: tier, tests: tests, race: slices.ContainsFunc(tests, test.racy),
		args: append(packages(tests), parallel, "-run=^("+strings.Join(names, "|")+")$"),
	}
}

// byPackage returns a step for each package, and a last one for the tests with
// a Kubernetes bed, which gets the machine to itself.
func byPackage(name string, tier testenv.Tier, tests []test) (steps []step) {
	plain := filter(tests, func(t test) bool { return !t.kubernetesBed() })
	for _, p := range packages(plain) {
		steps = append(steps, named(name+": "+p, tier, filter(plain, func(t test) bool { return "./"+t.dir == p })))
	}
	if rest := filter(tests, test.kubernetesBed); len(rest) > 0 {
		steps = append(steps, named(name+": Kubernetes test-bed", tier, rest))
	}
	return steps
}

// firstSteps maps each test to the name of the first step that runs it.
func firstSteps(all []test) map[test]string {
	steps := slices.Concat(defaultSteps(all), mergeSteps(all))
	for _, area := range areaNames() {
		steps = append(steps, areaSteps(all, area)...)
	}
	first := map[test]string{}
	for _, s := range slices.Backward(steps) {
		for _, t := range s.tests {
			first[t] = s.name
		}
	}
	return first
}

func packages(tests []test) (list []string) {
	for _, t := range tests {
		list = append(list, "./"+t.dir)
	}
	slices.Sort(list)
	return slices.Compact(list)
}

func filter[T any](all []T, keep func(T) bool) []T {
	return slices.DeleteFunc(slices.Clone(all), func(t T) bool { return !keep(t) })
}
