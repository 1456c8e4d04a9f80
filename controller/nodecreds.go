package controller

import (
	"context"

	"causeway/internal/trust/nodecreds"
	"causeway/k8s"
)

// newCredentials returns the service for nodes' certificates, or nil if they share
// one. It needs c.holder.
func (c *controller) newCredentials(kube *k8s.NodeAPI) (*nodecreds.Service, error) {
	if !c.Holder.NodeCredentials {
		return nil, nil
	}
	ca, err := c.Etcd.authority()
	if err != nil {
		return nil, err
	}
	root := nodecreds.RootConfig(c.Etcd.Endpoints, ca)
	if root.Dial, err = k8s.PodDialer(c.rest, c.Etcd.Endpoints); err != nil {
		return nil, err
	}
	return c.holder.Credentials(nodecreds.Config{Root: root, Nodes: nodeObjects{kube}, Mirror: k8s.RevokedNodes{API: kube}}), nil
}

// nodeObjects implements [nodecreds.Nodes].
type nodeObjects struct{ kube *k8s.NodeAPI }

func (n nodeObjects) Get(ctx context.Context, name string) (*nodecreds.NodeObject, error) {
	node, err := n.kube.Node(ctx, name)
	if node == nil {
		return nil, err
	}
	return &nodecreds.NodeObject{UID: node.UID, Claims: nodecreds.Claims{Addresses: node.Addresses, PodCIDRs: node.PodCIDRs}}, nil
}

func (n nodeObjects) Names(ctx context.Context) ([]string, error) { return n.kube.NodeNames(ctx) }
