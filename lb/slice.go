package lb

import (
	"cmp"
	"net/netip"
	"strings"
)

// MaxSliceBackends bounds the backends of one slice, so that one backend's change writes a few
// kilobytes however large the service is.
const MaxSliceBackends = 100

// Slice is the stored form of up to [MaxSliceBackends] backends of a service. A
// node-owned slice is written only by that node. A cluster-owned slice comes
// from a Kubernetes EndpointSlice, may hold backends on any node or none, and
// is written by the cluster's elected exporter (clustermesh.Exporter).
//
// If an address is in several slices, each distinct port is a backend. Duplicates get connections
// if any slice allows it.
type Slice struct {
	Cluster   string `json:"cluster"`
	ClusterID uint8  `json:"clusterID"`
	Service   Name   `json:"service"`
	// Slice is unique within the service. It is the node name, or "_" plus the
	// EndpointSlice name, which cannot collide with a node name. Additional
	// slices have the suffix ".1", ".2" and so on.
	Slice string `json:"slice"`
	// Node is the owning node, or "" for a cluster-owned slice.
	Node string `json:"node,omitempty"`
	// Incarnation and Sequence order the owner's writes; see identity.Version.
	Incarnation uint64 `json:"incarnation"`
	Sequence    uint64 `json:"sequence"`
	// Ports applies to every backend in the slice.
	Ports    []BackendPort  `json:"ports"`
	Backends []SliceBackend `json:"backends"`
}

// SliceBackend is one backend of a slice. A pod with two addresses is two backends.
type SliceBackend struct {
	Address  netip.Addr `json:"ip"`
	Endpoint string     `json:"endpoint,omitempty"` // "namespace/name"
	// Real is as in [Backend]. It is not stored, because etcd holds no alias IPs.
	Real netip.Addr `json:"-"`
	// Node is the backend's node, if any, in a cluster-owned slice. Backends in a node-owned
	// slice are on the owning node. It lets readers quarantine the backends on a failed node.
	Node string `json:"node,omitempty"`
	// Terminating and Hostname are as in [Backend].
	Terminating bool   `json:"terminating,omitempty"`
	Hostname    string `json:"hostname,omitempty"`
}

// OfCluster reports whether the slice is cluster-owned.
func (s *Slice) OfCluster() bool { return s.Node == "" }

// clusterSliceMark is the name prefix of cluster-owned slices. No node name
// starts with it.
const clusterSliceMark = "_"

// ClusterSliceName returns the stored name of a cluster-owned slice, given the
// name that Kubernetes and the local rows use.
func ClusterSliceName(name string) string { return clusterSliceMark + name }

// OfClusterKey reports whether key belongs to a cluster-owned slice.
func OfClusterKey(key string) bool {
	parts, err := splitKey(key, "slices", 4)
	return err == nil && strings.HasPrefix(parts[3], clusterSliceMark)
}

// Key returns the slice's etcd key.
func (s *Slice) Key() string { return SliceKey(s.Cluster, s.Service, s.Slice) }

// Rows returns the slice's backends as rows of the backends table, in the
// slice's order. They share its Ports.
func (s *Slice) Rows() []Backend {
	rows := make([]Backend, len(s.Backends))
	for i := range rows {
		rows[i] = s.Row(i)
	}
	return rows
}

// Row returns the ith element of Rows.
func (s *Slice) Row(i int) Backend {
	b := &s.Backends[i]
	return Backend{
		Cluster:   s.Cluster,
		ClusterID: s.ClusterID,
		Service:   s.Service,
		Address:   b.Address,
		Real:      b.Real,
		Node:      cmp.Or(s.Node, b.Node),
		Endpoint:  b.Endpoint,
		Ports:     s.Ports,
		Slice:     s.Slice,

		Terminating: b.Terminating,
		Hostname:    b.Hostname,
	}
}
