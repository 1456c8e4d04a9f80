// Package buildflags has the compiler flags of development builds. Go compiles a package
// again for each set of flags, so the demo, the tests, the linters and the test-bed's
// Kubernetes all use these. Releases and benchmarks do not.
package buildflags

import "strings"

// bulky matches the packages that are large, and not on the path of any packet or request:
// generated APIs, and our control plane. Inlining takes a quarter of their compile time.
var bulky = []string{
	"k8s.io/...", "sigs.k8s.io/...", "go.etcd.io/...", "github.com/envoyproxy/...",
	"github.com/google/gnostic-models/...", "github.com/cilium/cilium/...", "github.com/chromedp/...", "helm.sh/...",

	"causeway/agent/...", "causeway/clustermesh/peering/...", "causeway/cmd/...",
	"causeway/datapath/...", "causeway/observe/diagnose/...", "causeway/lb/gateway/...", "causeway/k8s/...", "causeway/testbed/...",
	"causeway/observe/ui/...",
}

// perFlow is within bulky, but runs for each flow record. Without inlining, it would allocate.
const perFlow = "causeway/agent/internal/flowmetrics"

// Tag omits Envoy's message validators, as releases do. A -tags argument replaces the one
// in GOFLAGS, so it must repeat this. The validators are 4.5 MB that only tests call, and
// the linker would keep them, because etcd and gRPC use templates.
const Tag = "disable_pgv"

// ImageTags build the container image's binary, which omits the test-bed. The tag "image"
// selects files only under cmd/, so all other packages come from the cache.
const ImageTags = Tag + ",image"

// Development returns the flags in the syntax of GOFLAGS. Stack traces and profiles
// work without DWARF, but a debugger needs a plain "go build".
func Development() string {
	// With -trimpath, clones and work trees share Go's cache.
	flags := []string{"-trimpath", "-tags=" + Tag, "-ldflags=-w", "-gcflags=all=-dwarf=false"}

	// The last pattern that matches a package sets all of its flags.
	for _, pattern := range bulky {
		flags = append(flags, "'-gcflags="+pattern+"=-l -dwarf=false'")
	}
	flags = append(flags, "-gcflags="+perFlow+"=-dwarf=false")
	return strings.Join(flags, " ")
}

// With adds the development flags to a value of GOFLAGS, whose own flags take precedence.
func With(goflags string) string {
	return strings.TrimSpace(Development() + " " + Without(goflags))
}

// Without is the inverse of With.
func Without(goflags string) string {
	return strings.TrimSpace(strings.Replace(goflags, Development(), "", 1))
}
