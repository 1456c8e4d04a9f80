package testbed

import (
	"causeway/testbed/internal/kubeapi"
)

func (cr *controlPlaneRunner) kubernetesAPI(c *ClusterState) (*kubeapi.Client, error) {
	client, err := cr.kubernetesHTTP(c)
	if err != nil {
		return nil, err
	}
	return &kubeapi.Client{HTTP: client, Server: apiServerURL(c.KVStore.Address, apiServerPort)}, nil
}
