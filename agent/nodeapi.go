package agent

import (
	"errors"

	"causeway/internal/trust/nodeapi"
	"causeway/k8s"
	"causeway/lb"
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
	return lb.CheckName("nodeAPI.namespace", c.NodeAPI.Namespace)
}

// setupNodeAPI creates the controller's client, if one is configured. The
// controller need not be running.
func (a *agent) setupNodeAPI() error {
	if a.cfg.NodeAPI == (NodeAPIConfig{}) {
		return nil
	}
	k := a.cfg.Kubernetes
	rest, err := k8s.RESTConfig(k.Kubeconfig, k.Context, k.InCluster)
	if err != nil {
		return err
	}
	directory, err := k8s.NewNodeAPI(rest, a.cfg.NodeAPI.Namespace)
	if err != nil {
		return err
	}
	a.nodeAPI, err = nodeapi.NewClient(directory, a.cfg.NodeAPI.TokenFile)
	return err
}

func (a *agent) closeNodeAPI() {
	if a.nodeAPI != nil && a.nodeAPI.ClientConn != nil {
		a.nodeAPI.Close()
	}
}
