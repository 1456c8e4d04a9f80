package manifest

import (
	"encoding/json"

	"causeway/policy"
)

// DirectClients reads the field of that name in a RoutePolicy of a cluster's namespace. Each item
// selects pods as in a NetworkPolicy. Nobody is listed if one is invalid.
func DirectClients(cluster, namespace string, items []json.RawMessage) (peers []policy.Peer, err error) {
	r := &reader{namespace: namespace}
	for i, text := range items {
		at := item("directClients", i)
		var written struct {
			PodSelector       labelSelector `json:"podSelector"`
			NamespaceSelector labelSelector `json:"namespaceSelector"`
		}
		r.decode(at, text, &written)
		if !given(written.PodSelector) && !given(written.NamespaceSelector) {
			r.reject(at, "want podSelector, namespaceSelector or both")
			continue
		}

		pods := r.selector(at+".podSelector", written.PodSelector)
		if given(written.NamespaceSelector) {
			pods = pods.And(r.namespaces(at+".namespaceSelector", written.NamespaceSelector)...)
		} else {
			pods = r.inOwnNamespace(pods)
		}
		if !pods.Names(policy.ClusterLabel) {
			pods = pods.And(policy.Is(policy.ClusterLabel, cluster))
		}
		peers = append(peers, policy.Peer{Kind: policy.Pod, Pods: pods})
	}

	if err := r.err(); err != nil {
		return nil, err
	}
	return peers, nil
}
