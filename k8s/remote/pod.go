package remote

import (
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/rest"

	"causeway/k8s"
)

// InPod runs clustermesh commands in any container of Causeway's image.
func InPod(cfg *rest.Config, namespace, pod, container string) (Agent, error) {
	core, err := k8s.CoreClient(cfg)
	if err != nil {
		return nil, err
	}
	return &agent{
		rest: cfg, core: core, cluster: cfg.Host, container: container,
		pods: []types.NamespacedName{{Namespace: namespace, Name: pod}},
	}, nil
}
