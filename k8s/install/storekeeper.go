package install

import (
	"causeway/k8s/etcdkeeper"
	"causeway/k8s/etcdkeeper/plan"
	"causeway/k8s/install/options"
)

func (c *apiClient) keeper(namespace string) *etcdkeeper.Client {
	return etcdkeeper.ClientOf(c.Dynamic, namespace)
}

// storeSpec returns what the controller makes of etcd. The template "causeway.etcdSpec" must agree.
func storeSpec(o *options.Options) etcdkeeper.Spec {
	ports := o.Ports.WithDefaults()
	members := o.Etcd.Members
	if o.GrowsStore {
		members = 0
	}

	return etcdkeeper.Spec{
		Members: members, Nodes: append([]string{}, o.Etcd.Nodes...), Token: o.Etcd.Token,
		OnNodes:    len(o.Etcd.Nodes) > 0 || (o.Mode == options.ModeCNI && o.Etcd.StorageClass == ""),
		ClientPort: int(ports.EtcdClient), PeerPort: int(ports.EtcdPeer),
	}
}

func claimNames() (names []string) {
	for i := range plan.MaxSlots {
		names = append(names, plan.ClaimName(i))
	}
	return names
}
