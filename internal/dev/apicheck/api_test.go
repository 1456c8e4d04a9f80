package apicheck

import (
	"go/types"
	"os/exec"
	"path"
	"regexp"
	"slices"
	"strings"
	"testing"

	"causeway/internal/dev/testenv"

	"golang.org/x/exp/apidiff"
	"golang.org/x/tools/go/packages"
)

func TestReleasedGoAPI(t *testing.T) {
	testenv.Merge(t, testenv.Compat)
	wantCompatible(t, "010316fc")
}

func TestOlderReleasesGoAPI(t *testing.T) {
	testenv.Release(t, testenv.Compat)
	wantCompatible(t, "a82ba81f")
	wantCompatible(t, "f73770f6")
	wantCompatible(t, "7777862")
}

func wantCompatible(t *testing.T, release string) {
	testenv.Tools(t, "git")
	source := t.TempDir()
	const extract = `set -o pipefail; git -C ../../.. archive "$0" | tar -x -C "$1"`
	if out, err := exec.CommandContext(t.Context(), "bash", "-c", extract, release, source).CombinedOutput(); err != nil {
		t.Fatalf("extracting release %s, which needs a clone with its history: %v\n%s", release, err, out)
	}
	for _, message := range breaks(load(t, source), load(t, "../../..")) {
		t.Errorf("incompatible with release %s: %s", release, message)
	}
}

// The Store interface and its types are declared in one package, and exported as
// aliases by the other.
const (
	exporter = "causeway/kvstore"
	declarer = "causeway/internal/kv"
)

// breaks returns the incompatible changes. apidiff takes a type that has moved
// behind an alias for a new one: it reports every use, and does not compare the
// two. So breaks ignores the uses, and compares the declarations itself.
func breaks(old, now []*types.Package) (messages []string) {
	moved, aliases := find(now, declarer), find(now, exporter)
	for _, change := range apidiff.ModuleChanges(public(old), public(now)).Changes {
		if !change.Compatible && !onlyMoved(change.Message, moved, aliases) {
			messages = append(messages, change.Message)
		}
	}
	before := exporter
	if slices.ContainsFunc(old, func(p *types.Package) bool { return p.Path() == declarer }) {
		before = declarer // That release has the aliases already.
	}
	for _, change := range apidiff.Changes(find(old, before), moved).Changes {
		if !change.Compatible && moved.Scope().Lookup(identifier.FindString(change.Message)) != nil {
			messages = append(messages, declarer+": "+change.Message)
		}
	}
	return messages
}

var (
	identifier  = regexp.MustCompile(`\w+`)
	typeChanged = regexp.MustCompile(`^\S+: changed from (.*) to (.*)$`)
	typeName    = regexp.MustCompile(`\w[\w./-]*`)
)

// onlyMoved reports whether a message is about two types that mention a moved
// type, and differ only in its package.
func onlyMoved(message string, moved, aliases *types.Package) bool {
	found := false
	unqualify := func(qualified string) string {
		// A private package may move.
		if private.MatchString(qualified) && !strings.HasPrefix(qualified, declarer+".") {
			found = true
			return "internal" + path.Ext(qualified)
		}
		name := strings.TrimPrefix(strings.TrimPrefix(qualified, exporter+"."), declarer+".")
		declared, alias := moved.Scope().Lookup(name), aliases.Scope().Lookup(name)
		if declared == nil || alias == nil || !types.Identical(declared.Type(), alias.Type()) {
			return qualified
		}
		found = true
		return name
	}
	m := typeChanged.FindStringSubmatch(typeName.ReplaceAllStringFunc(message, unqualify))
	return m != nil && m[1] == m[2] && found
}

func find(all []*types.Package, importPath string) *types.Package {
	return all[slices.IndexFunc(all, func(p *types.Package) bool { return p.Path() == importPath })]
}

// private matches the packages, and their types, that are not public API. Some are
// outside internal/ only because several top-level folders import them.
var private = regexp.MustCompile(`/internal/|^causeway/(clustermesh/(caholder|nodecreds)|datapath/bigtcp|diagnose|` +
	`flow/(flowfile|flowjoin)|gateway/gatewaycheck|k8s/(clustersetdns|etcdkeeper|rollback)|ui/uiaccess)\b`)

// public returns the packages that other modules may rely on.
func public(all []*types.Package) *apidiff.Module {
	return &apidiff.Module{Path: "causeway", Packages: slices.DeleteFunc(slices.Clone(all), func(p *types.Package) bool {
		return p.Name() == "main" || private.MatchString(p.Path())
	})}
}

func load(t *testing.T, dir string) (all []*types.Package) {
	t.Helper()
	// With -trimpath, the build cache does not depend on the directory.
	loaded, err := packages.Load(&packages.Config{
		Context: t.Context(), Dir: dir, Mode: packages.NeedName | packages.NeedTypes, BuildFlags: []string{"-trimpath"},
	}, "./...")
	if err != nil || len(loaded) == 0 || packages.PrintErrors(loaded) > 0 {
		t.Fatalf("loading the packages in %s: %v", dir, err)
	}
	for _, p := range loaded {
		all = append(all, p.Types)
	}
	return all
}
