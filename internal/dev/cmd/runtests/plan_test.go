package main

import (
	"io/fs"
	"os"
	"path"
	"slices"
	"strings"
	"testing"
	"testing/fstest"

	"causeway/internal/dev/testenv"
)

func TestEveryTestBelongsToATier(t *testing.T) {
	all, err := inventory(os.DirFS("../../../.."))
	if err != nil || len(all) < 500 {
		t.Fatalf("found %d tests: %v", len(all), err)
	}
	first := firstSteps(all)
	for _, one := range all {
		if first[one] == "" {
			t.Errorf("%s %s is in no tier: start it with testenv.Default, Merge or Release", one.dir, one.name)
		}
		if one.kubernetesBed() && one.basic() {
			t.Errorf("%s needs Kubernetes, which the default tier does not build", one.name)
		}
	}
	if !slices.ContainsFunc(all, func(t test) bool { return t.name == "TestPartialPartitions" && t.measures }) {
		t.Error("TestPartialPartitions is not recognized as a test that checks a target")
	}
}

func TestSlowTestsMeetTheRaceDetectorOnlyInTheReleaseTier(t *testing.T) {
	all, err := inventory(os.DirFS("../../../.."))
	if err != nil {
		t.Fatal(err)
	}

	merge := mergeSteps(all)[0]
	release := areaSteps(all, "race")[0]
	for _, name := range slowWithRace {
		same := func(one test) bool { return one.name == name && matches(concurrent, one.dir) }
		if slices.ContainsFunc(merge.tests, same) {
			t.Errorf("%q expects a result of %s, which it skips", merge.name, name)
		}
		if !slices.ContainsFunc(release.tests, same) {
			t.Errorf("the area race does not run %s: remove it from slowWithRace", name)
		}
	}
}

func TestMeasuredTestRunsOnce(t *testing.T) {
	all, err := inventory(fstest.MapFS{e2e + "/a_test.go": {Data: []byte(`package e2e
		func TestPlain(t *T) { testenv.Release(t, testenv.Mesh) }
		func TestTimed(t *T) { testenv.Release(t, testenv.Mesh); testenv.Measures(t) }
		func TestAlone(t *T) { testenv.Release(t, testenv.L7); testenv.Measures(t) }`)}})
	if err != nil {
		t.Fatal(err)
	}

	for areas, want := range map[string]string{
		"mesh":          "-run=^(TestPlain|TestTimed)$",
		"mesh promises": "-run=^(TestPlain)$ -run=^(TestTimed|TestAlone)$",
		"l7 promises":   "-run=^(TestTimed|TestAlone)$",
	} {
		steps, err := releaseSteps(all, strings.Fields(areas))
		var selections []string
		for _, s := range measureOnce(steps) {
			selections = append(selections, filter(s.args, func(a string) bool { return strings.HasPrefix(a, "-run=") })...)
		}
		if got := strings.Join(selections, " "); err != nil || got != want {
			t.Errorf("%s: got %q (%v), want %q", areas, got, err, want)
		}
	}
}

func TestAreasWatchTheirImportsAndTests(t *testing.T) {
	dependencies := map[string][]string{"causeway/kvstore": {"causeway/internal/low"}}
	tests := []test{{file: e2e + "/a_test.go", tier: testenv.TierRelease, area: testenv.L7}}
	for _, c := range []struct {
		file, area string
		want       bool
	}{
		{"internal/low/a.go", "large", true},
		{"internal/low/a_test.go", "large", false},
		{"observe/ui/a.go", "large", false},
		{e2e + "/a_test.go", "l7", true},
		{e2e + "/b_test.go", "l7", false},
		{"agent/internal/pathcheck/a.go", "scenarios", true},
	} {
		if got := affectedAreas(dependencies, tests, []string{c.file}); slices.Contains(got, c.area) != c.want {
			t.Errorf("%+v: got %q", c, got)
		}
	}
}

func TestEveryPackageBelongsToAnArea(t *testing.T) {
	root := os.DirFS("../../../..")
	var files []string
	err := fs.WalkDir(root, ".", func(name string, d fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case d.IsDir() && name != "." && (d.Name()[0] == '.' || d.Name() == "node_modules"):
			return fs.SkipDir
		case path.Ext(name) == ".go" && path.Dir(name) != ".":
			files = append(files, name)
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	dependencies, err := listPackages(allDependencies)
	if err != nil {
		t.Fatal(err)
	}

	for area := range watched {
		files = slices.DeleteFunc(files, watcher(dependencies, nil, area))
	}
	for _, file := range files {
		if !strings.HasSuffix(file, "_test.go") {
			t.Errorf("a change to %s selects no release area: add its directory to watched", file)
		}
	}
	dirs := slices.Concat(concurrent, uncached, core)
	for area, some := range watched {
		dirs = append(dirs, some...)
		if !slices.Contains(areaNames(), area) {
			t.Errorf("watched has the unknown area %s", area)
		}
	}
	for _, dir := range dirs {
		if _, err := fs.Stat(root, strings.TrimSuffix(dir, "/...")); err != nil {
			t.Errorf("a list in this package is out of date: %v", err)
		}
	}
}

func TestOnlyThePromisesTaskFailsForAMissedTarget(t *testing.T) {
	all := []test{{module: ".", dir: e2e, name: "TestPromises", tag: "promises"}}
	release, _ := releaseSteps(all, []string{"promises"})
	task, _ := choose(all, "promises", nil)
	if !release[0].measures() || slices.Contains(release[0].env, holdPromises) || !slices.Contains(task[0].env, holdPromises) {
		t.Errorf("the release area sets %q, the task %q", release[0].env, task[0].env)
	}
}

func TestPlacement(t *testing.T) {
	const release = "testenv.Release(t, testenv.Store)"
	for _, c := range []struct{ dir, header, name, body, want string }{
		{"lb", "", "TestA", "", "core: logic and datapath"},
		{"lb/l7", "", "TestA", "", "default: unit and kernel tests"},
		{"lb/l7", "", "FuzzA", "", "default: unit and kernel tests"},
		{smoke, "", "TestA", "", "core: a real mesh"},
		{"lb", "", "TestA", release, "release store: ./lb with -race"},
		{"lb", "", "TestA", release + `; testenv.WithoutRace(t, "slow")`, "release store: ./lb"},
		{"testbed", "", "TestA", "", "default: tests that run the go command"},
		{e2e, "", "TestA", "testenv.Default(t)", "default: test-beds"},
		{e2e, "", "TestKubernetesA", "testenv.Merge(t, testenv.L7)", "merge: Kubernetes test-bed"},
		{e2e, "//go:build promises\n\n", "TestA", "", "release promises"},
		{"lb/l7", "//go:build linux && !client\n\n", "TestA", "", "default: unit and kernel tests"},
		{"lb", "//go:build !linux || client\n\n", "TestA", "", "release portable: the client-only build"},
		// These would never run.
		{e2e, "", "TestA", "", ""},
		{"lb", "//go:build other\n\n", "TestA", "", ""},
		{"lb", "", "TestA", "testenv.Release(t, testenv.Other)", ""},
		{"nested", "", "TestA", "", ""},
		{"lb", "", "helper", release, "error"},
		{e2e, "", "helper", "testenv.Measures(t)", "error"},
		{"lb", "", "helper", `testenv.WithoutRace(t, "slow")`, "error"},
		{"lb", "", "TestA", `t.Run("", func(t *T) {` + release + `})`, "error"},
	} {
		all, err := inventory(fstest.MapFS{
			"nested/go.mod":      {},
			c.dir + "/a_test.go": {Data: []byte(c.header + "package a\nfunc " + c.name + "(t *T) {" + c.body + "}")},
		})
		got := "error"
		if err == nil {
			got = firstSteps(all)[all[0]]
		}
		if got != c.want {
			t.Errorf("%+v: got %q (%v)", c, got, err)
		}
	}
}

func TestUnknownAreaIsRejected(t *testing.T) {
	steps, err := releaseSteps(nil, []string{"kernels", "polciy"})
	if len(steps) > 0 || err == nil || !strings.Contains(err.Error(), `"polciy"`) {
		t.Errorf("got %v, %v", steps, err)
	}
}

func TestAffected(t *testing.T) {
	files := []string{"datapath/bpf/lib/drops.h", "deploy/helm/Chart.yaml"}
	if got, want := affectedAreas(nil, nil, files), []string{"datapath", "policy", "upgrade", "install", "migrate", "flows", "matrix", "nodes", "clsact"}; !slices.Equal(got, want) {
		t.Errorf("areas %q, want %q", got, want)
	}
	changed, importers := affectedPackages(files, map[string][]string{
		"causeway": nil, "causeway/lb": nil, "causeway/datapath": {"causeway/lb"}, "causeway/agent": {"causeway/datapath"},
	})
	if !slices.Equal(changed, []string{"causeway", "causeway/datapath"}) || !slices.Equal(importers, []string{"causeway/agent"}) {
		t.Errorf("changed %q, importers %q", changed, importers)
	}
}
