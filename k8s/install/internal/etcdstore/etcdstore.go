// Package etcdstore does for an installation's etcd what applying its objects cannot. It chooses
// the number of members and their nodes, prepares their volumes, and checks and awaits changes.
//
// It never changes a running etcd's membership itself. The controller does, with package etcdkeeper.
package etcdstore

import (
	"causeway/k8s/etcdkeeper"
	"causeway/k8s/install/internal/kube"
)

// Keeper returns a client for etcd's objects in a namespace.
func Keeper(api *kube.Client, namespace string) *etcdkeeper.Client {
	return etcdkeeper.ClientOf(api.Dynamic, namespace)
}
