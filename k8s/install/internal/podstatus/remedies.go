package podstatus

import (
	"fmt"
	"strings"

	"causeway/internal/helmvalues"
	"causeway/k8s/install/internal/naming"
	"causeway/k8s/install/internal/nodefiles"
)

// remedyFor returns advice to append to a message from the kubelet, the container
// runtime or a controller, or "".
func remedyFor(message string) string {
	has := func(text string) bool { return strings.Contains(message, text) }
	switch {
	case has(`"` + naming.BinVolume + `"`):
		return fmt.Sprintf(": specify the container runtime's directory with %s", helmvalues.Name("cni-bin-dir"))
	case has(`"` + naming.ConfVolume + `"`):
		return fmt.Sprintf(": specify the container runtime's directory with %s", helmvalues.Name("cni-conf-dir"))
	case has("is not a shared mount"), has("is not a shared or slave mount"):
		return `: run "mount --make-rshared /" on the node, now and at every boot; ` +
			"for k3d, create the cluster with K3D_FIX_MOUNTS=1"
	case has("NetworkPluginNotReady"):
		return fmt.Sprintf(": if this lasts, check that %s is the container runtime's directory",
			helmvalues.Name("cni-conf-dir"))
	case has("failed calling webhook"):
		return ": exempt Causeway's namespace in the webhook's namespaceSelector, since its pods may be waiting for the agents"
	}
	if dir := SearchedBinDir(message); dir != "" {
		return fmt.Sprintf(": set %s to %s, where the container runtime looks for plugins",
			helmvalues.Name("cni-bin-dir"), dir)
	}
	return ""
}

// SearchedBinDir returns the first directory in which a container runtime has failed
// to find a plugin that Causeway installs, or "".
func SearchedBinDir(message string) string {
	for _, plugin := range []string{nodefiles.PluginName, nodefiles.LoopbackName} {
		_, dirs, _ := strings.Cut(message, fmt.Sprintf("failed to find plugin %q in path [", plugin))
		if end := strings.IndexAny(dirs, " ]"); end > 0 {
			return dirs[:end]
		}
	}
	return ""
}
