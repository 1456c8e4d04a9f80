package main

import (
	"fmt"
	"runtime"
	"slices"
	"strings"

	"causeway/internal/buildflags"
	"causeway/internal/dev/testenv"
)

const e2e = "testbed/e2e"

// A step is one run of go test, or one task. Steps never overlap: on a small machine that
// would save little time, and starve API servers of CPU. A step of the merge tier runs two
// test-beds at a time, and tests that start their own Kubernetes share a budget of six
// nodes and control planes per CPU.
type step struct {
	name   string
	tier   testenv.Tier
	module string   // empty for the main module
	args   []string // of go test
	env    []string
	race   bool
	cached bool   // Go may reuse the results of unchanged packages
	area   string // of the release tier
	task   string // run instead of go test
	// tests must all report a result, or the step fails.
	tests []test
}

// ordinary reports whether go test ./... compiles the test.
func (t test) ordinary() bool { return t.module == "." && t.tag == "" }

// basic reports whether the test is in the unit or default tier. An end-to-end
// test is expensive, so it is in no tier unless it declares one.
func (t test) basic() bool {
	return t.ordinary() && (t.tier == testenv.TierDefault || (t.tier == "" && t.dir != e2e))
}

func (t test) kubernetesBed() bool {
	return t.dir == e2e && strings.HasPrefix(t.name, "TestKubernetes")
}

// waiting are the packages whose tests take longest. They start first, so that
// no CPU is idle at the end.
var waiting = []string{
	"./datapath", "./lb/l7", "./kvstore/etcd", "./tunnel/wireguard", "./clustermesh/peering", "./clustermesh/gossip",
}

// coreSteps are the README's tests.
func coreSteps(all []test) []step {
	tests := filter(all, test.core)
	return []step{
		whole("core: logic and datapath", testenv.TierDefault, false, filter(tests, test.cacheable)),
		whole("core: a real mesh", testenv.TierDefault, false, filter(tests, func(t test) bool { return !t.cacheable() })),
	}
}

// defaultSteps are the rest of the default tier.
func defaultSteps(all []test) []step {
	plain := filter(all, func(t test) bool { return t.basic() && !t.core() && t.dir != e2e })
	return []step{
		whole("default: unit and kernel tests", testenv.TierDefault, false, filter(plain, test.cacheable)),
		whole("default: tests that run the go command", testenv.TierDefault, false,
			filter(plain, func(t test) bool { return !t.cacheable() })),
		named("default: test-beds", testenv.TierDefault, false,
			filter(all, func(t test) bool { return t.basic() && t.dir == e2e })),
	}
}

// mergeSteps are the steps that CI adds to the default tier.
func mergeSteps(all []test) []step {
	race := whole("merge: unit tests with -race", testenv.TierUnit, true,
		filter(all, func(t test) bool { return t.basic() && t.racy() && t.concurrent() }))
	race.args = append(race.args, "-skip=^("+strings.Join(slowWithRace, "|")+")$")
	race.cached = true // what the go command does for a test is not run with -race
	return append([]step{race}, byPackage("merge", testenv.TierMerge, false,
		filter(all, func(t test) bool { return t.ordinary() && t.tier == testenv.TierMerge }))...)
}

// areaNames lists the areas that tests declare, then the whole suites.
func areaNames() (names []string) {
	for _, area := range testenv.Areas {
		names = append(names, string(area))
	}
	return append(names, "clsact", "race", "portable", "modules", "clients", "sig-network", "policy-suites", "kernels", "arm64", "machine", "promises")
}

func releaseSteps(all []test, areas []string) (steps []step, err error) {
	areas = expandGroups(areas)
	for i, area := range areas {
		if slices.Contains(areas[:i], area) {
			continue
		}
		if !slices.Contains(areaNames(), area) {
			return nil, fmt.Errorf("there is no area %q: use gate, extended, changed, or any of %s",
				area, strings.Join(areaNames(), ", "))
		}
		for _, s := range areaSteps(all, area) {
			s.area = area
			steps = append(steps, s)
		}
	}
	return steps, nil
}

func areaSteps(all []test, area string) []step {
	name := "release " + area
	switch area {
	case "clsact":
		tests := filter(all, func(t test) bool { return t.basic() && t.dir == "datapath" })
		return []step{named(name, testenv.TierRelease, false, tests)}
	case "race":
		racy := filter(all, func(t test) bool { return t.ordinary() && t.racy() })
		merge := filter(racy, func(t test) bool { return t.tier == testenv.TierMerge })
		return append([]step{whole(name, testenv.TierDefault, true, filter(racy, test.basic))},
			byPackage(name, testenv.TierMerge, true, merge)...)
	case "portable":
		client := named(name+": the client-only build", testenv.TierUnit, false,
			filter(all, func(t test) bool { return t.tag == "!linux || client" }))
		client.args = append(client.args, "-tags=client,"+buildflags.Tag)
		return []step{client, {name: name + ": macOS and Windows", task: "build:clients"}}
	case "modules":
		// With the flags that Kubernetes is built with, little is compiled again.
		kubernetes := moduleStep(name, "testbed/thirdparty/kubernetes", all)
		kubernetes.env = []string{"CGO_ENABLED=0", "GOFLAGS=" + buildflags.Development()}
		return []step{kubernetes, moduleStep(name, "deploy/package", all)}
	case "clients", "kernels", "arm64":
		return []step{{name: name, task: "test:" + area}}
	case "sig-network":
		return []step{{name: name, task: "test:kubernetes"}}
	case "policy-suites":
		return []step{{name: name, task: "test:policy", tests: filter(all, test.policySuite)}}
	case "machine":
		return []step{{name: name, task: "test:machine", tests: filter(all, func(t test) bool { return t.name == "TestMachine" })}}
	case "promises":
		return []step{promisesStep(name, all, reportPromises)}
	}
	return byPackage(name, testenv.TierRelease, true, filter(all, func(t test) bool {
		return t.ordinary() && t.tier == testenv.TierRelease && t.area == testenv.Area(area)
	}))
}

func (t test) policySuite() bool {
	return t.tag == "promises" && strings.HasPrefix(t.name, "TestPolicySuite")
}

// Both make tests measure performance targets. Only holdPromises makes a missed
// one a failure: whether a machine meets a figure must not block a release.
const (
	holdPromises   = "CAUSEWAY_PROMISES=1"
	reportPromises = "CAUSEWAY_PROMISES=report"
)

func promisesStep(name string, all []test, mode string) step {
	s := named(name, testenv.TierRelease, false, filter(all, func(t test) bool {
		return t.dir == e2e && ((t.tag == "promises" && !t.policySuite()) || (t.ordinary() && t.measures))
	}))
	s.args = append(s.args, "-tags=promises", "-parallel=1", "-timeout=3h")
	s.env = []string{mode}
	return s
}

func (s step) measures() bool {
	return slices.Contains(s.env, holdPromises) || slices.Contains(s.env, reportPromises)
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
	return step{
		name: name, tier: tier, race: race, tests: tests, args: slices.Concat([]string{parallel}, first, rest),
		cached: !slices.ContainsFunc(tests, func(t test) bool { return !t.cacheable() }),
	}
}

// named runs exactly the given tests of one package.
func named(name string, tier testenv.Tier, race bool, tests []test) step {
	var names []string
	for _, t := range tests {
		names = append(names, t.name)
	}
	parallel := fmt.Sprint("-parallel=", parallelism(tests))
	return step{
		name: name, tier: tier, tests: tests, race: race,
		args: append(packages(tests), parallel, "-run=^("+strings.Join(names, "|")+")$"),
	}
}

// parallelism returns how many of a step's tests run at a time.
func parallelism(tests []test) int {
	if slices.ContainsFunc(tests, func(t test) bool { return t.kubernetesBed() && t.area != testenv.Matrix }) {
		return 4 // they share a test-bed, or wait for capacity to start their own
	}
	return 2
}

// byPackage returns a step for each package, and a last one for the tests with
// a Kubernetes bed, which gets the machine to itself. With race, a package has a
// second step for the tests that are exempt from the race detector.
func byPackage(name string, tier testenv.Tier, race bool, tests []test) (steps []step) {
	plain := filter(tests, func(t test) bool { return !t.kubernetesBed() })
	for _, p := range packages(plain) {
		own := filter(plain, func(t test) bool { return "./"+t.dir == p })
		if racy := filter(own, func(t test) bool { return race && t.racy() }); len(racy) > 0 {
			steps = append(steps, named(name+": "+p+" with -race", tier, true, racy))
		}
		if rest := filter(own, func(t test) bool { return !race || !t.racy() }); len(rest) > 0 {
			steps = append(steps, named(name+": "+p, tier, false, rest))
		}
	}
	if rest := filter(tests, test.kubernetesBed); len(rest) > 0 {
		steps = append(steps, named(name+": Kubernetes test-bed", tier, false, rest))
	}
	return steps
}

// firstSteps maps each test to the name of the first step that runs it.
func firstSteps(all []test) map[test]string {
	steps := slices.Concat(coreSteps(all), defaultSteps(all), mergeSteps(all))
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
