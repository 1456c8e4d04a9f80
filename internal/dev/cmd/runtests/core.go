package main

import (
	"slices"
	"strings"
)

// smoke is the package with the core tier's real mesh.
const smoke = "testbed/smoke"

// core lists the packages of the README's tests: the logic, the datapath and a mesh. They
// run their default tier. A first run must stay short, so TestCoreCompilesLittle keeps out
// packages whose tests need large modules that the binary does not.
var core = []string{
	"lb", "lb/l7/internal/balance", "lb/l7/exchange", "identity/...", "policy/...", "observe/flow", "lb/routing/...",
	"internal/share", "internal/scope", "internal/packed", "clustermesh", "clustermesh/visibility",
	"clustermesh/reconcile", "agent/internal/services", "datapath", smoke,
}

func (t test) core() bool { return t.basic() && matches(core, t.dir) }

// matches reports whether a directory is in a list, where "/..." includes subfolders.
func matches(patterns []string, dir string) bool {
	return slices.ContainsFunc(patterns, func(pattern string) bool {
		tree, recursive := strings.CutSuffix(pattern, "/...")
		return dir == tree || (recursive && strings.HasPrefix(dir, tree+"/"))
	})
}
