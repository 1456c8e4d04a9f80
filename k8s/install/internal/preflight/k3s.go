package preflight

import (
	"encoding/json"
	"slices"
	"strconv"
	"strings"

	corev1 "k8s.io/api/core/v1"

	"causeway/k8s/install/internal/podnetwork"
	"causeway/k8s/install/options"
)

// k3sArgsAnnotation has a k3s node's arguments as a JSON list, including those from its
// configuration file. "--flag=value" is split into two items.
const k3sArgsAnnotation = "k3s.io/node-args"

// k3sWarnings reports k3s's embedded policy controller in cni mode.
func k3sWarnings(s podnetwork.Survey, o options.Options) []string {
	if o.Mode != options.ModeCNI || !k3sEnforcesPolicies(s.Nodes) {
		return nil
	}
	return []string{"k3s's embedded network policy controller does not know other clusters' pods, " +
		"and may drop traffic that Causeway allows: start all k3s servers with --disable-network-policy"}
}

// k3sEnforcesPolicies reports whether the nodes run k3s's network policy controller. The
// flag that disables it is set on servers, and applies to all nodes.
func k3sEnforcesPolicies(nodes []corev1.Node) bool {
	isK3s := func(n corev1.Node) bool { return strings.Contains(n.Status.NodeInfo.KubeletVersion, "+k3s") }
	disables := func(n corev1.Node) bool { return hasK3sFlag(n, "--disable-network-policy") }
	return slices.ContainsFunc(nodes, isK3s) && !slices.ContainsFunc(nodes, disables)
}

func hasK3sFlag(n corev1.Node, flag string) bool {
	var args []string
	_ = json.Unmarshal([]byte(n.Annotations[k3sArgsAnnotation]), &args) // Without them, the flag counts as unset.

	set := false
	for i, arg := range args {
		if arg != flag {
			continue
		}
		set = true
		if i+1 < len(args) {
			value, err := strconv.ParseBool(args[i+1])
			set = value || err != nil // The next item may be another flag.
		}
	}
	return set
}
