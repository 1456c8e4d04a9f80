// Package policyset says how the policy documents that are applied through the local API
// are stored. Agents and the restore of a backup share it.
package policyset

import (
	"slices"
	"strings"

	"causeway/kvstore"
	"causeway/kvstore/durable"
	"causeway/policy"
)

// Prefix is the etcd key prefix of the documents.
const Prefix = kvstore.PrivatePrefix + "policy/declared/"

// Layout returns the layout of a cluster's set, whose keys are the documents' paths. It
// keeps the copies that peers read in step.
func Layout(cluster string) durable.Layout {
	return durable.Layout{
		Prefix: Prefix,
		Valid:  func(path string) bool { return strings.Count(path, "/") == 2 },
		Derive: func(path string, value []byte) kvstore.Op {
			key := policy.ExportPrefix(cluster) + path
			if d, err := policy.DecodeDocument(cluster, path, value); err == nil && d.Exported() {
				return kvstore.Op{Kind: kvstore.OpPut, Key: key, Value: value}
			}
			return kvstore.Op{Kind: kvstore.OpDelete, Key: key}
		},
	}
}

// IsConsent reports whether a path is that of a "policy accept".
func IsConsent(path string) bool { return strings.HasPrefix(path, policy.KindConsent+"/") }

// LocalNamespaces returns the write of the list by which etcd hides namespaces from peers.
func LocalNamespaces(cluster string, c durable.Copy) kvstore.Op {
	var names []string
	for path, value := range c.Values() {
		if !strings.HasPrefix(path, policy.KindNamespace+"/") {
			continue
		}
		if d, err := policy.DecodeDocument(cluster, path, value); err == nil && d.Local {
			names = append(names, d.Name)
		}
	}

	key := policy.LocalNamespacesKey(cluster)
	if len(names) == 0 {
		return kvstore.Op{Kind: kvstore.OpDelete, Key: key}
	}
	slices.Sort(names)
	return kvstore.Op{Kind: kvstore.OpPut, Key: key, Value: policy.LocalNamespaces(cluster, names).Encode()}
}
