package install

import (
	"k8s.io/client-go/rest"

	"causeway/k8s/install/internal/clustername"
	"causeway/k8s/install/internal/crds"
	"causeway/k8s/install/internal/detect"
	"causeway/k8s/install/internal/kube"
)

// Cluster is a client for a Kubernetes cluster's API server.
type Cluster struct {
	api       *apiClient
	detector  detect.Detector
	preflight *preflight // a pointer keeps Cluster comparable
	crds      crds.Manager
	rollouts  rolloutWaiter
}

// Open returns a client without connecting.
func Open(cfg *rest.Config) (*Cluster, error) {
	client, err := kube.Open(cfg)
	if err != nil {
		return nil, err
	}

	api := &apiClient{client}
	det := detect.New(client)
	return &Cluster{
		api: api, detector: det, preflight: &preflight{api, det, api.installed}, crds: crds.NewManager(client),
		rollouts: rolloutWaiter{api},
	}, nil
}

// apiClient adds the operations that know an installation's objects, or report Steps.
type apiClient struct{ *kube.Client }

// ClusterNameOf returns the default cluster name for a kubeconfig context. For
// the contexts that aws, eksctl and gcloud write, it is the name of the cloud's
// cluster. The location and then the account are appended if that distinguishes
// it from a cluster of the other contexts. managed reports whether the context
// has one of these forms.
func ClusterNameOf(context string, all []string) (name string, managed bool) {
	return clustername.Of(context, all)
}
