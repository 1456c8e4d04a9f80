// Package exitmarks has the phrases by which the installer recognizes why an agent does not
// run, and whether a node is clean. They pass through the kubelet's Events and container
// statuses, which carry only text, so they serve as codes. The pods may be of another
// version: do not reword them.
package exitmarks

const (
	// AgentFailed starts the readiness probe's output while an agent retries its start.
	AgentFailed = "the agent has failed"
	// Kernel is in every error about a feature that the kernel lacks.
	Kernel = "platforms.md#kernels"
	// Node starts every error about the agent's Node, which may only be lagging.
	Node = "kubernetes: node "
	// Cleaned starts the last message of an uninstall's pod that has removed the datapath.
	Cleaned = "cleaned"
)
