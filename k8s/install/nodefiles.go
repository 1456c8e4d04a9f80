package install

import (
	"context"
	"fmt"
	"log/slog"
	"os"
	"time"

	"causeway/k8s/etcdkeeper/plan"
	"causeway/k8s/install/internal/naming"
	"causeway/k8s/install/internal/nodefiles"
	"causeway/k8s/install/options"
)

// NodeFiles describes the files that an installation places on a node.
type NodeFiles = nodefiles.Files

// Environment variables of "clustermesh prepare-node".
const (
	// EnvStage is set in agent pods. See [NodeFiles.Stage].
	EnvStage = "CAUSEWAY_STAGE"
	// EnvReport is set during an uninstall. It names the file that gets a
	// description of what remains on the node.
	EnvReport = "CAUSEWAY_REPORT"
	// EnvPurge is set during an uninstall that also deletes the node's keys.
	EnvPurge = "CAUSEWAY_PURGE"
	// EnvRuntime is the name of the nodes' container runtime, if all have the same.
	EnvRuntime = naming.EnvRuntime
)

// ErrNoNetwork means that the primary CNI plugin has not written its configuration.
var ErrNoNetwork = nodefiles.ErrNoNetwork

// PrepareNode installs the agent's certificate, the CNI plugin and finally the
// CNI configuration, which marks the node's network as ready. It writes each
// file atomically and is idempotent. Alongside Cilium there is no plugin to install.
func PrepareNode(f NodeFiles, now time.Time) error {
	return nodefiles.Prepare(f, now)
}

// UndoNode removes the CNI configuration and then the plugin, but keeps the
// agent's state. In chained mode, the primary plugin's configuration takes
// effect again, and a binary that was in the chain is kept: see [RemovePlugin].
func UndoNode(f NodeFiles) error {
	return nodefiles.Undo(f)
}

// GiveBackNode hands a ModeCNI node over to another CNI plugin and reports
// whether one is configured. If none is, Causeway's configuration is kept at the
// lowest priority. Without any configuration, the runtime could not stop running
// pods, and the node would be drained as NotReady. The plugin binary is kept for
// those pods.
func GiveBackNode(f NodeFiles) (given bool, err error) {
	return nodefiles.GiveBack(f)
}

// RemovePlugin deletes the plugin's binary after an uninstall, unless the runtime
// may still call it. containerd deletes a pod with the current configuration.
// CRI-O and Multus use the pod's cached one, and fail without the binary.
func RemovePlugin(f NodeFiles, runtime string) (kept bool, err error) {
	return nodefiles.RemovePlugin(f, runtime)
}

// InChain reports whether the container runtime calls the plugin.
func InChain(confDir string) bool {
	return nodefiles.InChain(confDir)
}

// IsChained reports whether a node's files are those of chained mode.
func IsChained(confDir string) bool {
	return nodefiles.IsChained(confDir)
}

// JoinChain puts a staged plugin in the chain. It is idempotent, and fails if the
// plugin has been uninstalled.
func JoinChain(confDir string) error {
	return nodefiles.JoinChain(confDir)
}

// FollowConfig keeps a node's chained CNI configuration in sync with the primary
// plugin's until ctx is done. It does not recreate a missing configuration,
// since that means it was uninstalled.
func FollowConfig(ctx context.Context, confDir string, log *slog.Logger) {
	nodefiles.FollowConfig(ctx, confDir, log)
}

// RemoveStoreData deletes this node's etcd data for the installation with the
// given token. No member may be running.
func RemoveStoreData(token string) error {
	if !options.Matches(options.TokenPattern, token) {
		return fmt.Errorf("--store-data %q is not an installation token of up to 64 letters, digits and hyphens", token)
	}
	return os.RemoveAll(plan.DataRoot + "/" + token)
}
