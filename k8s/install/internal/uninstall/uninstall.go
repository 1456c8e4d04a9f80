// Package uninstall removes an installation, or the features that a change disables, from a
// cluster's API and from its nodes. Each step can be repeated, so running an interrupted
// command again finishes it.
package uninstall

import (
	"causeway/k8s/install/internal/crds"
	"causeway/k8s/install/internal/detect"
	"causeway/k8s/install/internal/kube"
	"causeway/k8s/install/internal/rollout"
)

// An Uninstaller works on one cluster.
type Uninstaller struct {
	api      *kube.Client
	detector detect.Detector
	crds     crds.Manager
	rollouts rollout.Waiter
}

// New returns an Uninstaller for a cluster.
func New(api *kube.Client) Uninstaller {
	return Uninstaller{api: api, detector: detect.New(api), crds: crds.NewManager(api), rollouts: rollout.NewWaiter(api)}
}
