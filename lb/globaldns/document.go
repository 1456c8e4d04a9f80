package globaldns

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"time"

	"causeway/internal/codec"
	"causeway/kvstore"
	"causeway/lb"
)

// Readiness is whether a cluster has backends for a host name.
type Readiness string

const (
	// Local means that every Service has a ready backend in the cluster.
	Local Readiness = "local"
	// Remote means that every Service has one, but some only in other clusters.
	Remote Readiness = "remote"
	// Partial means that only some of the Services have one.
	Partial Readiness = "partial"
	// NotReady means that no Service has one.
	NotReady Readiness = "none"
)

// And returns the readiness of two groups of Services together. The empty value
// stands for no Services.
func (r Readiness) And(other Readiness) Readiness {
	switch {
	case r == "" || r == other:
		return other
	case other == "":
		return r
	case r.complete() && other.complete():
		return Remote
	}
	return Partial
}

func (r Readiness) complete() bool { return r == Local || r == Remote }

// Document is a [Declaration] as peers see it: with the state of its Services
// instead of their names. It is a table row, and immutable once it is shared.
type Document struct {
	Cluster string `json:"cluster"`
	ID
	Created time.Time `json:"created,omitzero"`
	Endpoint
	Hosts []Host `json:"hosts,omitempty"`
	// NodeAt names the nodes that have any of the addresses.
	NodeAt map[netip.Addr]string `json:"nodeAt,omitempty"`
}

// Host is a host name in a [Document].
type Host struct {
	Name string `json:"name"`
	// Ready is empty if the name has no Services. That counts as Local, and an unknown value as
	// Partial.
	Ready Readiness `json:"ready,omitempty"`
	Split Split     `json:"split,omitzero"`
	// Shortfall is the percentage of its clients that the cluster passes on, because a
	// Service is below its lb.Threshold. It is at most MaxShortfall.
	Shortfall int `json:"shortfall,omitempty"`
	// Only combines the boundaries of its Services.
	Only lb.ClusterSelector `json:"only,omitempty"`
	// Nodes lists the nodes with backends, for each Service that has them on a few.
	// Unlisted is true if a further Service is ready.
	Nodes    [][]string `json:"nodes,omitempty"`
	Unlisted bool       `json:"unlisted,omitempty"`
}

// Without returns the document as it would be if its cluster could still publish that
// some nodes are down. An outage may take its etcd together with them.
func (d *Document) Without(down map[string]bool) *Document {
	if len(down) == 0 {
		return d
	}
	out := *d
	up := slices.DeleteFunc(slices.Clone(d.Addresses), func(a netip.Addr) bool { return down[d.NodeAt[a]] })
	allDown := len(up) == 0 && len(d.Addresses) > 0
	out.Hosts = slices.Clone(d.Hosts)
	if !allDown {
		out.Addresses = up
	}
	for i := range out.Hosts {
		h := &out.Hosts[i]
		lost := 0
		for _, nodes := range h.Nodes {
			if !slices.ContainsFunc(nodes, func(node string) bool { return !down[node] }) {
				lost++
			}
		}
		switch {
		case allDown, lost > 0 && lost == len(h.Nodes) && !h.Unlisted:
			h.Ready = NotReady
		case lost > 0:
			h.Ready = h.Ready.And(NotReady)
		}
	}
	return &out
}

// MaxShortfall leaves a cluster with a ready backend in the answers.
const MaxShortfall = 99

// DocumentsPrefix is followed by an [ID.Path].
func DocumentsPrefix(cluster string) string {
	return kvstore.Prefix + "identities/" + cluster + "/dns/"
}

// Key returns the document's etcd key.
func (d *Document) Key() string { return DocumentsPrefix(d.Cluster) + d.Path() }

// Encode returns the stored form.
func (d *Document) Encode() []byte { return encode(d) }

// Names returns the names of its hosts.
func (d *Document) Names() []string {
	names := make([]string, len(d.Hosts))
	for i, h := range d.Hosts {
		names[i] = h.Name
	}
	return names
}

// DecodeDocument decodes and validates an entry of a cluster's etcd.
func DecodeDocument(cluster, key string, value []byte) (*Document, error) {
	d := &Document{}
	err := codec.Unmarshal(value, d)
	if err == nil && (d.Cluster != cluster || d.Key() != key) {
		err = fmt.Errorf("the value is for %.400q", d.Key())
	}
	if err == nil {
		err = errors.Join(d.ID.check(), checkCreated(d.Created), d.Endpoint.check(), checkHosts(d.Names()))
	}
	for i := 0; i < len(d.Hosts) && err == nil; i++ {
		h := &d.Hosts[i]
		if h.Ready != "" && h.Ready != NotReady && !h.Ready.complete() {
			h.Ready = Partial // or a value of a later release
		}
		h.Shortfall = min(max(h.Shortfall, 0), MaxShortfall)
		err = h.Split.check()
	}
	if err != nil {
		return nil, fmt.Errorf("global DNS entry %.400q: %w", key, err)
	}
	return d, nil
}
