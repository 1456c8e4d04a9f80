package install

import (
	"k8s.io/client-go/rest"

	"causeway/k8s/install/internal/clustername"
	"causeway/k8s/install/internal/crds"
	"causeway/k8s/install/internal/detect"
	"causeway/k8s/install/internal/kube"
	"causeway/k8s/install/internal/preflight"
	"causeway/k8s/install/internal/rollout"
	"causeway/k8s/install/internal/uninstall"
)

// Cluster is a client for a Kubernetes cluster's API server.
type Cluster struct {
	api         *kube.Client
	detector    detect.Detector
	preflight   *preflight.Checker // a pointer keeps Cluster comparable
	crds        crds.Manager
	rollouts    rollout.Waiter
	uninstaller uninstall.Uninstaller
}

// Open returns a client without connecting.
func Open(cfg *rest.Config) (*Cluster, error) {
	api, err := kube.Open(cfg)
	if err != nil {
		return nil, err
	}

	c := &Cluster{
		api: api, detector: detect.New(api), crds: crds.NewManager(api), rollouts: rollout.NewWaiter(api),
		uninstaller: uninstall.New(api),
	}
	c.preflight = preflight.New(api, c.installedIfAny)
	return c, nil
}

// ClusterNameOf returns the default cluster name for a kubeconfig context. For
// the contexts that aws, eksctl and gcloud write, it is the name of the cloud's
// cluster. The location and then the account are appended if that distinguishes
// it from a cluster of the other contexts. managed reports whether the context
// has one of these forms.
func ClusterNameOf(context string, all []string) (name string, managed bool) {
	return clustername.Of(context, all)
}
