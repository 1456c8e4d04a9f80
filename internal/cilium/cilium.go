// Package cilium holds what the installer and the agent both know about running
// alongside Cilium.
//
// Causeway stays out of the CNI chain there, because Cilium by default renames
// every other configuration (cni.exclusive). Agents find pods through the API
// server instead.
package cilium

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"slices"

	"causeway/internal/helmvalues"
	"causeway/internal/ports"
)

const (
	// HostInterface is created by Cilium's agent, and remains until a reboot.
	HostInterface = "cilium_host"
	// WireGuardPort is fixed in Cilium, whose agent fails if it is in use.
	WireGuardPort = 51871
	// MeshService is the Service of Cilium's ClusterMesh API server.
	MeshService = "clustermesh-apiserver"
	// MirrorManager manages the EndpointSlices in which ClusterMesh lists remote pods.
	MirrorManager = "endpointslice-mesh-controller.cilium.io"
	// SyncKey enables those, in ConfigName or as a flag of the operator.
	SyncKey = "clustermesh-enable-endpoint-sync"
	// ConfigName is Cilium's ConfigMap. PolicyKey and AuditKey set its policy mode.
	ConfigName          = "cilium-config"
	HostFirewallKey     = "enable-host-firewall"
	ClusterPolicyKey    = "enable-k8s-cluster-network-policy"
	PolicyKey, AuditKey = "enable-policy", "policy-audit-mode"
)

// WireGuardPorts returns Causeway's default ports alongside Cilium. They apply
// even if Cilium does not encrypt, so that it can be enabled later.
func WireGuardPorts() []uint16 { return []uint16{ports.OtherWireGuard, ports.OtherWireGuard2} }

// Advice for the configurations that cannot work.
const (
	NetkitAdvice = "Causeway attaches only to veths: set Cilium's Helm value bpf.datapathMode=veth and replace the nodes"
)

// MeshAdvice is the advice for a cluster in which ClusterMesh is enabled.
func MeshAdvice() string {
	return fmt.Sprintf(`both would handle service.cilium.io/global Services: %s and run "clustermesh migrate mesh", `+
		`or run "cilium clustermesh disable" first`, helmvalues.Pass(helmvalues.Setting("standby", true)))
}

// InChain reports whether a CNI configuration in dir calls Cilium's plugin, and
// whether the directory has any configuration. Only the first one counts, as in
// container runtimes, apart from Causeway's own and those that wrap another.
func InChain(dir string) (found, configured bool) {
	entries, _ := os.ReadDir(dir) // sorted
	for _, e := range entries {
		if !slices.Contains([]string{".conf", ".conflist", ".json"}, filepath.Ext(e.Name())) {
			continue
		}
		types := pluginTypes(filepath.Join(dir, e.Name()))
		switch {
		case slices.Contains(types, "cilium-cni"):
			return true, true
		case len(types) == 0, slices.Contains(types, "causeway-cni"):
		case slices.Contains([]string{"multus", "multus-shim", "loopback"}, types[0]):
		default:
			return false, true
		}
	}
	return false, false
}

// pluginTypes returns nothing for a file that is not a CNI configuration.
func pluginTypes(file string) (types []string) {
	var config struct {
		Type    string
		Plugins []struct{ Type string }
	}
	if text, err := os.ReadFile(file); err != nil || json.Unmarshal(text, &config) != nil {
		return nil
	}
	if config.Type != "" {
		return []string{config.Type}
	}
	for _, p := range config.Plugins {
		types = append(types, p.Type)
	}
	return types
}

// EncryptionAdvice rejects encryption mode all. Its subject is Cilium.
const EncryptionAdvice = "needs its own path between nodes to identify pods for its policies, so encryption mode all " +
	"is not supported: use inter-cluster, and Cilium's WireGuard within the cluster"
