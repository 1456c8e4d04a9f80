package agent

import (
	"errors"

	"causeway/identity/nodeapi"
	"causeway/internal/validate"
	"causeway/k8s"
	"causeway/k8s/nodeauth"
)

func (c *Config) checkNodeAPI() error {
	switch n := c.NodeAPI; {
	case n == NodeAPIConfig{}:
		return nil
	case !c.Kubernetes.Enabled():
		return errors.New("nodeAPI requires the kubernetes section: there is no controller without Kubernetes")
	case n.TokenFile == "":
		return errors.New("nodeAPI.tokenFile is missing: want the path of a projected ServiceAccount token")
	}
	return validate.Name("nodeAPI.namespace", c.NodeAPI.Namespace)
}

// controllerClient returns a client of the controller's node API, or nil if none
// is configured. The controller need not be running.
func (c *Config) controllerClient() (*nodeapi.Client, error) {
	if c.NodeAPI == (NodeAPIConfig{}) {
		return nil, nil
	}
	k := c.Kubernetes
	rest, err := k8s.AgentRESTConfig(k.Kubeconfig, k.Context, k.InCluster)
	if err != nil {
		return nil, err
	}
	directory, err := nodeauth.NewNodeAPI(rest, c.NodeAPI.Namespace)
	if err != nil {
		return nil, err
	}
	return nodeapi.NewClient(directory, c.NodeAPI.TokenFile)
}
