package main

import (
	"maps"
	"slices"
	"strings"
	"testing"
	"testing/fstest"
)

// sampleTree returns a small repository, with one file changed or added.
func sampleTree(t *testing.T, changed string) (*sources, []test) {
	files := map[string]string{
		"identity/a.go":     `package a`,
		"ui/a.go":           `package a`,
		"internal/kv/a.go":  `package a; import "causeway/identity"`,
		"kvstore/a.go":      `package a; import "causeway/kvstore"`,
		"kvstore/a_test.go": `package a; func TestStore(t *T) { testenv.Release(t, testenv.Store) }`,
		e2e + "/a_test.go":  `package a; func TestBed(t *T) { testenv.Release(t, testenv.L7); run("go", "build") }`,
		e2e + "/b_test.go":  `package a; func TestPage(t *T) { read(page) }; const page = "../../docs/a.md"`,
	}
	if changed != "" {
		files[changed] += "\n"
	}
	root := fstest.MapFS{}
	for name, content := range files {
		root[name] = &fstest.MapFile{Data: []byte(content)}
	}
	tests, err := inventory(root)
	if err != nil {
		t.Fatal(err)
	}
	return readSources(root, slices.Collect(maps.Keys(root))), tests
}

func TestOnlyItsInputsInvalidateAResult(t *testing.T) {
	before, tests := sampleTree(t, "")
	for file, want := range map[string]string{
		"docs/a.md":         "TestPage",
		"kvstore/a_test.go": "TestStore",
		"ui/a.go":           "TestBed TestPage",
		"identity/a.go":     "TestStore TestBed TestPage",
		"go.sum":            "TestStore TestBed TestPage",
	} {
		after, _ := sampleTree(t, file)
		var repeated []string
		for _, one := range tests {
			if s := (step{tests: []test{one}}); before.inputs(s) != after.inputs(s) {
				repeated = append(repeated, one.name)
			}
		}
		if got := strings.Join(repeated, " "); got != want {
			t.Errorf("a change to %s repeats %q, want %q", file, got, want)
		}
	}
}

func TestAreasWatchTheirImportsAndTests(t *testing.T) {
	tree, tests := sampleTree(t, "")
	for _, c := range []struct {
		file, area string
		want       bool
	}{
		{"identity/a.go", "large", true},
		{"identity/a_test.go", "large", false},
		{"ui/a.go", "large", false},
		{e2e + "/a_test.go", "l7", true},
		{e2e + "/b_test.go", "l7", false},
		{"agent/internal/pathcheck/a.go", "scenarios", true},
	} {
		if got := affectedAreas(tree, tests, []string{c.file}); slices.Contains(got, c.area) != c.want {
			t.Errorf("%+v: got %q", c, got)
		}
	}
}
