package install

import "causeway/k8s/etcdkeeper"

func (c *apiClient) keeper(namespace string) *etcdkeeper.Client {
	return etcdkeeper.ClientOf(c.Dynamic, namespace)
}
