package install

import (
	"causeway/k8s/etcdkeeper"
	"causeway/k8s/install/internal/kube"
)

// keeper returns a client for etcd's objects in a namespace.
func keeper(api *kube.Client, namespace string) *etcdkeeper.Client {
	return etcdkeeper.ClientOf(api.Dynamic, namespace)
}
