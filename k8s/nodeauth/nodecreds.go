package nodeauth

import (
	"context"
	"encoding/json"
	"fmt"
	"net/netip"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
)

// RevokedNodesName names the ConfigMap with the controller's copy of the revocations.
const RevokedNodesName = "causeway-revoked-nodes"

// NodeObject holds the identity and addresses of a Node.
type NodeObject struct {
	UID       string
	Addresses []netip.Addr
	PodCIDRs  []netip.Prefix
}

// Node returns a Node's UID, IPs and pod CIDRs, or nil if there is no such Node.
func (n *NodeAPI) Node(ctx context.Context, name string) (*NodeObject, error) {
	// A list needs no permission that the controller's cache does not have.
	var list corev1.NodeList
	if err := n.core.Get().Resource("nodes").Param("fieldSelector", "metadata.name="+name).Do(ctx).
		Into(&list); err != nil {
		return nil, fmt.Errorf("read Node %s: %w", name, err)
	}
	if len(list.Items) == 0 {
		return nil, nil
	}
	node := &list.Items[0]
	out := &NodeObject{UID: string(node.UID), Addresses: statusIPs(node)}
	for _, text := range append(node.Spec.PodCIDRs, node.Spec.PodCIDR) {
		if p, err := netip.ParsePrefix(text); err == nil {
			out.PodCIDRs = append(out.PodCIDRs, p)
		}
	}
	return out, nil
}

func statusIPs(node *corev1.Node) (all []netip.Addr) {
	for _, a := range node.Status.Addresses {
		if ip, err := netip.ParseAddr(a.Address); err == nil {
			all = append(all, ip)
		}
	}
	return all
}

// NodeAddresses returns the IPs of all Nodes. It reads them in pages, because Nodes are large.
func (n *NodeAPI) NodeAddresses(ctx context.Context) (all []netip.Addr, _ error) {
	for next := ""; ; {
		var page corev1.NodeList
		err := n.core.Get().Resource("nodes").Param("limit", "250").Param("continue", next).Do(ctx).Into(&page)
		if err != nil {
			return nil, fmt.Errorf("list Nodes: %w", err)
		}

		for i := range page.Items {
			all = append(all, statusIPs(&page.Items[i])...)
		}
		next = page.Continue
		if next == "" {
			return all, nil
		}
	}
}

// NodeNames returns the names of all Nodes.
func (n *NodeAPI) NodeNames(ctx context.Context) (names []string, err error) {
	body, err := n.core.Get().Resource("nodes").SetHeader("Accept",
		"application/json;as=PartialObjectMetadataList;g=meta.k8s.io;v=v1,application/json").DoRaw(ctx)
	var list metav1.PartialObjectMetadataList
	if err == nil {
		err = json.Unmarshal(body, &list)
	}
	if err != nil {
		return nil, fmt.Errorf("list Nodes: %w", err)
	}
	for i := range list.Items {
		names = append(names, list.Items[i].Name)
	}
	return names, nil
}

// RevokedNodes is the ConfigMap [RevokedNodesName], with one entry per node.
type RevokedNodes struct{ API *NodeAPI }

// Load returns all entries.
func (r RevokedNodes) Load(ctx context.Context) (map[string]string, error) {
	var m corev1.ConfigMap
	if err := r.API.core.Get().Namespace(r.API.namespace).Resource("configmaps").Name(RevokedNodesName).
		Do(ctx).Into(&m); err != nil {
		return nil, fmt.Errorf("read ConfigMap %s/%s: %w", r.API.namespace, RevokedNodesName, err)
	}
	return m.Data, nil
}

// Save sets one entry.
func (r RevokedNodes) Save(ctx context.Context, node, record string) error {
	patch, err := json.Marshal(map[string]any{"data": map[string]string{node: record}})
	if err == nil {
		err = r.API.core.Patch(types.MergePatchType).Namespace(r.API.namespace).Resource("configmaps").
			Name(RevokedNodesName).Body(patch).Do(ctx).Error()
	}
	if err != nil {
		return fmt.Errorf("write ConfigMap %s/%s: %w", r.API.namespace, RevokedNodesName, err)
	}
	return nil
}
