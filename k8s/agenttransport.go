package k8s

import (
	"fmt"
	"net/http"
	"sync"

	"k8s.io/client-go/rest"

	"causeway/k8s/directdial"
)

// AgentRESTConfig is [RESTConfig] for an agent. In a pod, its connections do not depend on
// the node's Service table, and cannot be upgraded to streams.
func AgentRESTConfig(kubeconfig, context string, inCluster bool) (*rest.Config, error) {
	if !inCluster {
		return RESTConfig(kubeconfig, context, false)
	}

	cfg, err := agentInClusterConfig()
	if err != nil {
		return nil, fmt.Errorf("kubernetes: not running in a pod with a service account: %w", err)
	}
	return cfg, nil
}

func agentInClusterConfig() (*rest.Config, error) {
	cfg, err := rest.InClusterConfig()
	if err != nil {
		return nil, err
	}
	shared, err := agentTransport()
	if err != nil {
		return nil, err
	}

	// With cfg.Dial instead, client-go would open a connection for each client.
	cfg.Wrap(func(http.RoundTripper) http.RoundTripper { return shared })
	return cfg, nil
}

// agentTransport has no credentials. Each client adds the service account's token.
var agentTransport = sync.OnceValues(func() (http.RoundTripper, error) {
	cfg, err := rest.InClusterConfig()
	if err != nil {
		return nil, err
	}
	return rest.TransportFor(&rest.Config{Host: cfg.Host, TLSClientConfig: cfg.TLSClientConfig, Dial: directdial.Dial})
})
