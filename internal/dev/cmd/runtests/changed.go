package main

import (
	"fmt"
	"path"
	"slices"
	"strings"

	"causeway/internal/dev/testenv"
)

// watched has the directories that each release area tests. An area also watches
// their imports. TestEveryPackageBelongsToAnArea requires one for every package.
// The area pki is left out, so that CI neither builds nor needs its programs.
var watched = map[string][]string{
	"store": {"kvstore", "internal/scope", "internal/endpointcheck", "clustermesh/peering", "clustermesh/internal/nodelink", "clustermesh/ca/caholder", "clustermesh/ca/nodecreds", "internal/atomicfile"},
	"mesh": {
		"agent", "clustermesh", "identity", "cmd", "lb", "internal/companion", "tunnel/transit", "identity/spiffe/svid", "identity/nodeapi",
		"clustermesh/ca/nodecreds", "clustermesh/ca/caholder", "internal/wait", "internal/packed", "internal/tcpreset", "internal/unroot",
		"kvstore/journal", "internal/canonjson", "testbed/sim/history",
	},
	"datapath": {"datapath", "tunnel", "agent/internal/tunnels", "internal/companion", "internal/routedump"},
	"clsact":   {"datapath"},
	"l7":       {"lb/l7", "agent/internal/proxy", "internal/companion", "internal/unroot"},
	"policy": {
		"policy", "agent/internal/policies", "datapath/bpf", "lb/l7/gate", "lb/l7/internal/dns", "lb/l7/internal/inspect", "internal/unroot",
		"policy/inspection", "agent/internal/inspectkeys",
	},
	"scenarios": {
		"clustermesh", "kvstore", "agent/internal/pathcheck", "agent/internal/outages", "agent/internal/links", "agent/internal/services",
		"agent/internal/tunnels", "agent/internal/peers", "tunnel/transit", "testbed/testdata",
	},
	"distance": {
		"agent/internal/pathcheck", "agent/internal/outages", "agent/internal/links", "clustermesh", "kvstore", "tunnel/transit",
		"kvstore/journal", "testbed/internal/delay",
	},
	"upgrade": {
		"identity", "observe/api", "datapath/bpf", "k8s/install", "k8s/rollback", "internal/version", "internal/annotations",
	},
	"testbed":      {"testbed", "internal/dev"},
	"large":        {"kvstore", "k8s", "clustermesh/gossip", "clustermesh/table", "internal/packed", "tunnel/tun"},
	"kubernetes":   {"k8s", "agent/internal/pods", "agent/internal/services", "internal/cilium", "observe/diagnose/connectivity"},
	"controlplane": {"k8s"},
	"install": {
		"k8s/install", "internal/helmvalues", "internal/installopt", "internal/ports", "cmd/clustermesh/internal/kubeprobe", "k8s/relay", "k8s/remote", "deploy", "k8s/controller", "identity/nodeapi", "identity/spiffe/svid",
		"k8s/etcdkeeper", "k8s/rollback", "internal/kinds", "identity/spiffe/upstream",
		"clustermesh/ca/nodecreds", "clustermesh/ca/caholder", "internal/cilium", "observe/diagnose/connectivity", "k8s/clustersetdns",
		"agent/internal/gate",
	},
	"migrate":     {"k8s/migrate", "k8s/nodecidrs", "k8s/precheck", "deploy/helm", "testbed/thirdparty/cilium", "testbed/thirdparty/metallb", "agent/internal/handover", "datapath/ciliummaps"},
	"conformance": {"k8s", "agent/internal/services", "k8s/clustersetdns"},
	"gateway": {
		"lb/gateway", "k8s/controller", "lb/routing", "lb/l7", "agent/internal/gateway", "testbed/thirdparty/gatewaysuite",
		"testbed/thirdparty/metallb", "testbed/thirdparty/oauth2proxy", "k8s/gatewaycheck", "lb/gateway/envoyconfig", "lb/gateway/routepolicy",
		"lb/globaldns", "agent/internal/delegation", "agent/internal/dnsfeed", "agent/internal/boundary",
	},
	"flows": {
		"observe/flow", "observe/hubble", "observe/ui", "agent/internal/flows", "agent/internal/flowexport", "agent/internal/flowmetrics", "agent/internal/fanout",
		"datapath/bpf", "lb/l7/internal/observe", "observe/flow/flowjoin", "lb/routing/proxyrecord", "observe/dashboards", "testbed/thirdparty/hubblecli",
		"internal/publicca", "observe/diagnose/causes", "observe/flow/flowfile", "observe/diagnose/suggest", "k8s/uiaccess",
	},
	"matrix": {
		"testbed/internal/matrix", "datapath", "tunnel", "agent/internal/pods", "agent/internal/services", "agent/internal/policies",
		"agent/internal/flows", "testbed/internal/kubeadm", "testbed/thirdparty/flannel",
	},
	"applications": {
		"examples", "docs/use", "deploy/image", "k8s", "k8s/controller", "clustermesh/peering", "agent/internal/workloads", "observe/diagnose/connectivity",
	},
	"hosts": {
		"agent/host/hostdns", "agent/host/hostgroup", "agent/internal/external", "agent/internal/hostservices", "agent/internal/pods",
		"agent/internal/services", "tunnel",
	},
	"nodes": {
		"testbed/realnodes", "testbed/internal/kubeadm", "deploy/image", "k8s/install", "k8s/cni", "datapath", "tunnel",
		"agent/internal/pods", "agent/internal/services", "testbed/thirdparty/flannel", "testbed/internal/connload", "examples/application",
	},
	"portable": {"cmd"},
	"modules":  {"testbed/thirdparty/kubernetes", "deploy/package"},
	"clients":  {"testbed/clients"},
	"promises": {"testbed/internal/benchgate", "testbed/bench/compare", "testbed/bench/ciliumbench", "testbed/bench/fanin", "agent/internal/pathcheck/probebench"},
}

// affectedAreas returns the areas whose watched directories, imports or own tests
// include one of the files.
func affectedAreas(dependencies map[string][]string, tests []test, files []string) []string {
	return filter(areaNames(), func(area string) bool {
		return watched[area] != nil && slices.ContainsFunc(files, watcher(dependencies, tests, area))
	})
}

// watcher returns a function that reports whether an area watches a file.
func watcher(dependencies map[string][]string, tests []test, area string) func(file string) bool {
	listed := func(file string) bool {
		return slices.ContainsFunc(watched[area], func(dir string) bool { return strings.HasPrefix(file, dir+"/") })
	}
	imported := map[string]bool{}
	for pkg, all := range dependencies {
		if !listed(strings.TrimPrefix(pkg, "causeway/") + "/") {
			continue
		}
		for _, dependency := range all {
			imported[dependency] = true
		}
	}

	own := filter(tests, func(t test) bool { return t.tier == testenv.TierRelease && string(t.area) == area })
	return func(file string) bool {
		if strings.HasSuffix(file, "_test.go") {
			return listed(file) || slices.ContainsFunc(own, func(t test) bool { return t.file == file })
		}
		return listed(file) || imported["causeway/"+path.Dir(file)] || file == "go.mod"
	}
}

// changedFiles lists the files that differ from base or are not committed.
func changedFiles(base string) ([]string, error) {
	if base == "" {
		base = "origin/main"
		if _, err := output("git", "rev-parse", "-q", "--verify", base); err != nil {
			base = "main"
		}
	}

	changed, err := output("git", "-c", "core.quotePath=false", "diff", "--name-only", "--merge-base", base)
	if err != nil {
		return nil, err
	}
	added, err := output("git", "-c", "core.quotePath=false", "ls-files", "--others", "--exclude-standard")
	return strings.FieldsFunc(changed+"\n"+added, func(r rune) bool { return r == '\n' }), err
}

// These templates of go list select what listPackages returns for a package.
const (
	allDependencies = `{{join .Deps " "}}`
	directImports   = `{{join .Imports " "}} {{join .TestImports " "}} {{join .XTestImports " "}}`
)

// listPackages maps each package of the module to the import paths that a template prints.
func listPackages(template string) (map[string][]string, error) {
	listing, err := output("go", "list", "-e", "-f", "{{.ImportPath}} "+template, "work")
	if err != nil {
		return nil, err
	}

	paths := map[string][]string{}
	for line := range strings.Lines(listing) {
		fields := strings.Fields(line)
		paths[fields[0]] = fields[1:]
	}
	return paths, nil
}

// fewImporters is how many importers of a change a quick run compiles.
const fewImporters = 6

func quickSteps(base string, allImporters bool) ([]step, error) {
	files, err := changedFiles(base)
	if err != nil {
		return nil, err
	}
	imports, err := listPackages(directImports)
	if err != nil {
		return nil, err
	}

	changed, importers := affectedPackages(files, imports)
	if len(changed) == 0 {
		fmt.Println("nothing has changed")
		return nil, nil
	}
	if !allImporters && len(importers) > fewImporters {
		fmt.Println("SKIPPED without IMPORTERS=all:", strings.Join(importers, " "))
		importers = nil
	}
	args := slices.Concat([]string{"-short"}, changed, importers)
	return []step{{name: "changed packages", tier: testenv.TierDefault, args: args}}, nil
}

// affectedPackages assigns each file to the nearest package above it, and finds
// the other packages that import one of those.
func affectedPackages(files []string, imports map[string][]string) (changed, importers []string) {
	for _, file := range files {
		for pkg := path.Join("causeway", path.Dir(file)); pkg != "."; pkg = path.Dir(pkg) {
			if _, ok := imports[pkg]; ok {
				changed = append(changed, pkg)
				break
			}
		}
	}
	isChanged := func(pkg string) bool { return slices.Contains(changed, pkg) }
	for pkg, imported := range imports {
		if !isChanged(pkg) && slices.ContainsFunc(imported, isChanged) {
			importers = append(importers, pkg)
		}
	}
	slices.Sort(changed)
	slices.Sort(importers)
	return slices.Compact(changed), importers
}
