package migrate

import (
	"maps"
	"slices"
	"strings"
	"testing"

	"causeway/internal/dev/testenv/fuzzdoc"
)

func FuzzFiles(f *testing.F) {
	seeds := []string{
		fixture("values.yaml") + "\n---\n" + fixture("objects.yaml"),
	}
	for _, name := range slices.Sorted(maps.Keys(trees)) {
		seeds = append(seeds, strings.Join(slices.Sorted(maps.Values(trees[name].files)), "\n---\n"))
	}
	for _, name := range slices.Sorted(maps.Keys(cases)) {
		seeds = append(seeds, "ipam: {mode: kubernetes}\n---\n{"+cases[name].values+"}\n---\n"+cases[name].objects)
	}
	fuzzdoc.Run(f, seeds, func(t *testing.T, text []byte) {
		requireConsistent(t, checkText(string(text)))
	})
}

// FuzzTrees changes one file of a tree, which reaches the code that follows references and reads scripts.
func FuzzTrees(f *testing.F) {
	var all []files
	var names []string
	for _, name := range slices.Sorted(maps.Keys(trees)) {
		for _, file := range slices.Sorted(maps.Keys(trees[name].files)) {
			f.Add(uint(len(all)), trees[name].files[file])
			all = append(all, trees[name].files)
			names = append(names, file)
		}
	}

	f.Fuzz(func(t *testing.T, i uint, text string) {
		i %= uint(len(all))
		changed := maps.Clone(all[i])
		changed[names[i]] = text
		t.Setenv("PATH", "") // Without kustomize.
		requireConsistent(t, checkTree(t, changed))
	})
}

func requireConsistent(t *testing.T, report *Report) {
	for _, r := range append(report.Clusters, report) {
		if (r.Alongside.Verdict == unknown) != (r.Errors != nil) || (r.Errors != nil && r.Alongside.Files != nil) {
			t.Errorf("errors must make the verdict unknown, and leave no files: %s", encoded(r))
		}
	}
}
