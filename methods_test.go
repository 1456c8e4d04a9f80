package causeway_test

import (
	"errors"
	"go/build"
	"go/token"
	"go/types"
	"maps"
	"path"
	"slices"
	"strings"
	"testing"
)

// maxMethods limits the size of a type. Promoted methods count, because
// embedding one half of a type in the other does not separate them.
const maxMethods = 50

// unlimited has one independent method per route of the agent's API.
const unlimited = "agent/api.Client"

// oversized lists the types that exceed maxMethods, with their own limits.
// Never add an entry or raise a number: split the type.
var oversized = map[string]int{
	"agent.Config":                           57,
	"agent/policies.explainer":               162,
	"agent/policies.view":                    83,
	"agent/server.Server":                    65,
	"clustermesh.Follower":                   58,
	"clustermesh/gossip.Gossip":              58,
	"clustermesh/peering.Holder":             67,
	"clustermesh/peering.connect":            56,
	"datapath.Datapath":                      79,
	"gateway/internal/envoy.translation":     67,
	"gateway/internal/ingress.snippetReader": 74,
	"gateway/internal/ingress.translation":   70,
	"k8s/install.Cluster":                    58,
	"k8s/install.values":                     74,
	"kvstore.Shared":                         58,
	"kvstore.router":                         64,
	"lb/l7/http1.transfer":                   57,
	"lb/l7/http2.client":                     79,
	"lb/l7/http2.stream":                     54,
	"lb/l7/http2.upstream":                   60,
	"testbed.Bed":                            103,
	"testbed.agentRunner":                    61,
	"testbed.builder":                        117,
	"testbed.controlPlaneRunner":             74,
	"testbed.delayLine":                      57,
	"testbed.executor":                       60,
	"testbed.fabric":                         64,
	"testbed.faultInjector":                  59,
	"testbed.kubeletRunner":                  58,
	"testbed.kvstoreRunner":                  59,
	"testbed.layout":                         51,
	"testbed.podNetworking":                  81,
	"testbed.podRunner":                      61,
	"testbed.scaleBench":                     112,
	"testbed.stateStore":                     53,
	"testbed.supervisor":                     62,
	"testbed.teardown":                       61,
}

func TestTypesLimitMethods(t *testing.T) {
	t.Parallel()
	counts := methodCounts(t)
	if counts[unlimited] == 0 {
		t.Fatalf("%s was not found", unlimited)
	}
	for _, name := range slices.Sorted(maps.Keys(counts)) {
		if limit := max(maxMethods, oversized[name]); counts[name] > limit && name != unlimited {
			t.Errorf("%s has %d methods, including promoted ones, and may have %d: move a job to a type of its own, in a named field",
				name, counts[name], limit)
		}
	}
	for name := range oversized {
		if counts[name] <= maxMethods {
			t.Errorf("%s is within the limit or no longer exists: remove it from oversized", name)
		}
	}
}

// methodCounts returns the number of methods of each type outside of tests, by
// "folder.Type". It checks only this module's declarations and compiles nothing,
// so methods promoted from other modules, such as a mutex's, do not count.
func methodCounts(t *testing.T) map[string]int {
	linux := build.Default
	linux.GOOS = "linux"
	im := &sourceImporter{t: t, fset: token.NewFileSet(), files: map[string][]string{}, checked: map[string]*types.Package{}}
	for _, f := range goFiles(t) {
		built, err := linux.MatchFile(path.Split(f.path))
		if err != nil {
			t.Fatal(err)
		}
		if pkg := path.Join(module, f.folder()); built && !f.test() {
			im.files[pkg] = append(im.files[pkg], f.path)
		}
	}
	counts := map[string]int{}
	for importPath := range im.files {
		pkg, err := im.Import(importPath)
		if err != nil {
			t.Fatal(err)
		}
		for _, name := range pkg.Scope().Names() {
			if decl, ok := pkg.Scope().Lookup(name).(*types.TypeName); ok && !decl.IsAlias() {
				counts[strings.TrimPrefix(importPath, module+"/")+"."+name] = callableMethods(decl)
			}
		}
	}
	return counts
}

// callableMethods counts the methods that a type's own package can call.
func callableMethods(decl *types.TypeName) (n int) {
	typ := decl.Type()
	if !types.IsInterface(typ) {
		typ = types.NewPointer(typ)
	}
	for method := range types.NewMethodSet(typ).Methods() {
		if method.Obj().Exported() || method.Obj().Pkg() == decl.Pkg() {
			n++
		}
	}
	return n
}

// sourceImporter type-checks the declarations of this module's packages on demand.
type sourceImporter struct {
	t       *testing.T
	fset    *token.FileSet
	files   map[string][]string // by import path
	checked map[string]*types.Package
}

func (im *sourceImporter) Import(importPath string) (*types.Package, error) {
	if im.files[importPath] == nil {
		return nil, errors.New("outside the module")
	}
	pkg := im.checked[importPath]
	if pkg == nil {
		pkg = types.NewPackage(importPath, "")
		im.checked[importPath] = pkg // before checking, so that an import cycle ends
		files := listedPackage{GoFiles: im.files[importPath]}.parse(im.t, im.fset)
		config := types.Config{Importer: im, IgnoreFuncBodies: true, Error: func(error) {}}
		_ = types.NewChecker(&config, im.fset, pkg, nil).Files(files) // Imports of other modules fail.
	}
	return pkg, nil
}
