package install

import (
	"fmt"
	"net/http"

	"k8s.io/client-go/dynamic"
	"k8s.io/client-go/rest"

	"causeway/k8s"
)

// Cluster is a client for a Kubernetes cluster's API server.
type Cluster struct {
	api       *apiClient
	detector  detector
	preflight *preflight // a pointer keeps Cluster comparable
	crds      crdManager
	rollouts  rolloutWaiter
}

// userAgent is also the field manager of requests that name none.
const userAgent = "clustermesh"

// Open returns a client without connecting.
func Open(cfg *rest.Config) (*Cluster, error) {
	cfg = rest.CopyConfig(cfg)
	cfg.UserAgent = userAgent
	cfg.QPS, cfg.Burst = 50, 100 // a short-lived client that sends about forty requests
	cfg.Wrap(func(next http.RoundTripper) http.RoundTripper { return retryTransport{next} })
	core, err := k8s.CoreClient(cfg)
	if err != nil {
		return nil, err
	}
	d, err := dynamic.NewForConfig(cfg)
	if err != nil {
		return nil, fmt.Errorf("kubernetes: %w", err)
	}
	api := &apiClient{host: cfg.Host, config: cfg, core: core, dynamic: d}
	det := detector{api}
	return &Cluster{
		api: api, detector: det, preflight: &preflight{api, det, api.installed}, crds: crdManager{api, det},
		rollouts: rolloutWaiter{api},
	}, nil
}

// apiClient reads, applies, watches and deletes objects of any kind.
type apiClient struct {
	host    string
	config  *rest.Config
	core    rest.Interface
	dynamic dynamic.Interface
}
