package rules_test

import (
	"fmt"
	"maps"
	"path"
	"slices"
	"strings"
	"testing"
)

// layer is a group of folders. Both fields are space-separated lists.
type layer struct{ folders, uses string }

// layering maps each folder that layers names to those that it may import.
type layering map[string]map[string]bool

func resolveLayers(layers []layer) (layering, error) {
	resolved := layering{}
	for _, l := range layers {
		allowed := map[string]bool{}
		for used := range strings.FieldsSeq(l.uses) {
			if resolved[used] == nil {
				return nil, fmt.Errorf("layer %s uses %s, which is not an earlier layer", l.folders, used)
			}
			maps.Copy(allowed, resolved[used])
		}
		for folder := range strings.FieldsSeq(l.folders) {
			if resolved[folder] != nil {
				return nil, fmt.Errorf("%s is in two layers", folder)
			}
			allowed[folder], resolved[folder] = true, allowed
		}
	}
	return resolved, nil
}

// owner returns the nearest folder with a layer that contains pkg, or "".
func (l layering) owner(pkg string) string {
	for l[pkg] == nil {
		pkg = path.Dir(pkg)
		if pkg == "." {
			return ""
		}
	}
	return pkg
}

// reject returns why f may not import a package, or "".
func (l layering) reject(f goFile, imported string) string {
	pkg, ours := strings.CutPrefix(imported, module+"/")
	if f.test() && !slices.Contains(assemblies, pkg) {
		return ""
	}
	if !ours {
		for _, lib := range libraries {
			if under(pkg, lib.prefix) && !underAny(f.folder(), lib.folders) {
				return fmt.Sprintf("%s is limited to the folders [%s]: %s", lib.prefix, lib.folders, lib.why)
			}
		}
		return ""
	}
	if from, to := topFolder(f.folder()), topFolder(pkg); slices.Index(folders, to) > slices.Index(folders, from) {
		return fmt.Sprintf("%s is below %s; pass in an interface, or move the shared code down", from, to)
	}
	if from, to := l.owner(f.folder()), l.owner(pkg); !l[from][to] {
		return fmt.Sprintf("layer %s does not use layer %s; pass in an interface, or move the shared code down", from, to)
	}
	for _, rule := range forbidden {
		if under(f.folder(), rule.folder) && underAny(pkg, rule.imports) {
			return rule.why
		}
	}
	return ""
}

func topFolder(pkg string) string {
	top, _, _ := strings.Cut(pkg, "/")
	return top
}

func under(pkg, folder string) bool {
	return pkg == folder || strings.HasPrefix(pkg, folder+"/")
}

func underAny(pkg, folders string) bool {
	return slices.ContainsFunc(strings.Fields(folders), func(folder string) bool { return under(pkg, folder) })
}

var vagueNames = []string{"util", "utils", "common", "helper", "helpers", "misc", "shared"}

// violations returns a message for each import and folder that breaks a rule.
func violations(t *testing.T, files []goFile) (messages []string) {
	t.Helper()
	rules, err := resolveLayers(layers)
	if err != nil {
		t.Fatal(err)
	}
	documented := map[string]bool{}
	for _, f := range files {
		documented[f.folder()] = documented[f.folder()] || (f.doc && !f.test())
		for _, imported := range f.imports {
			if why := rules.reject(f, imported); why != "" {
				messages = append(messages, fmt.Sprintf("%s imports %s: %s", f.path, imported, why))
			}
		}
	}
	for folder, ok := range documented {
		if !ok {
			messages = append(messages, folder+": add a package comment")
		}
		if slices.Contains(vagueNames, path.Base(folder)) {
			messages = append(messages, folder+": name the folder after its purpose")
		}
		if rules.owner(folder) == "" {
			messages = append(messages, folder+" has no layer: move it under its owner, or add one in imports_test.go")
		}
	}
	slices.Sort(messages)
	return messages
}

func TestImports(t *testing.T) {
	files := goFiles(t)
	for _, message := range violations(t, files) {
		t.Error(message)
	}
	// A rule for a folder that has moved would silently stop applying.
	var named []string
	for _, l := range layers {
		named = append(named, l.folders)
	}
	for _, rule := range forbidden {
		named = append(named, rule.folder, rule.imports)
	}
	for folder := range strings.FieldsSeq(strings.Join(named, " ")) {
		if !slices.ContainsFunc(files, func(f goFile) bool { return under(f.folder(), folder) }) {
			t.Errorf("imports_test.go names %s, which has no Go files", folder)
		}
	}
}

func TestImportRulesRejectViolations(t *testing.T) {
	const below, upward = "is below", "does not use layer"
	for _, tc := range []struct{ file, imported, want string }{
		{"identity/x.go", "causeway/lb", below},
		{"kvstore/x.go", "causeway/lb", below},
		{"datapath/x.go", "causeway/tunnel", below},
		{"lb/gateway/x.go", "causeway/k8s/objects", below},
		{"lb/l7/internal/http1/x.go", "causeway/observe/api", below},
		{"observe/api/x.go", "causeway/clustermesh/table", below},
		{"agent/x_test.go", "causeway/testbed", below},
		{"k8s/controller/x.go", "causeway/agent/host/hostdns", below},
		{"internal/dev/new/x.go", "causeway/k8s", below},
		{"clustermesh/x.go", "causeway/datapath", upward},
		{"datapath/x.go", "causeway/kvstore/etcd", upward},
		{"agent/x.go", "causeway/k8s/controller", upward},
		{"agent/x.go", "causeway/k8s/install", upward},
		{"agent/x.go", "causeway/datapath/fault", upward},
		{"agent/x.go", "causeway/clustermesh/gossip/sim", upward},
		{"cmd/clustermesh/x.go", "causeway/internal/dev/testenv", upward},
		{"agent/internal/inspectkeys/x.go", "causeway/clustermesh/table", "private keys"},
		{"agent/x.go", "github.com/cilium/ebpf/link", "one writer"},
		{"lb/gateway/x.go", "k8s.io/client-go/informers", "instead of a client"},
		{"k8s/x.go", "k8s.io/client-go/kubernetes", "slows the start"},
		{"identity/x.go", "go.etcd.io/etcd/client/v3", "use the interface"},
		{"new/x.go", "fmt", "has no layer"},
		{"agent/util/x.go", "fmt", "name the folder"},
		{"lb/x_test.go", "fmt", "add a package comment"},
		{"agent/internal/new/x.go", "causeway/clustermesh/table", ""},
		{"cmd/clustermesh/internal/new/x.go", "github.com/spf13/cobra", ""},
	} {
		got := strings.Join(violations(t, []goFile{{path: tc.file, doc: true, imports: []string{tc.imported}}}), "\n")
		if (tc.want == "" && got != "") || !strings.Contains(got, tc.want) {
			t.Errorf("%s importing %s: got %q, want %q", tc.file, tc.imported, got, tc.want)
		}
	}
}

func TestLayersCannotFormCycles(t *testing.T) {
	for _, cycle := range [][]layer{
		{{folders: "a", uses: "b"}, {folders: "b", uses: "a"}},
		{{folders: "a"}, {folders: "b", uses: "a"}, {folders: "a", uses: "b"}},
	} {
		if _, err := resolveLayers(cycle); err == nil {
			t.Errorf("%v was accepted", cycle)
		}
	}
}
