package install

import (
	"causeway/k8s/etcdkeeper"
	"causeway/k8s/etcdkeeper/plan"
)

func (c *apiClient) keeper(namespace string) *etcdkeeper.Client {
	return etcdkeeper.ClientOf(c.Dynamic, namespace)
}

func claimNames() (names []string) {
	for i := range plan.MaxSlots {
		names = append(names, plan.ClaimName(i))
	}
	return names
}
