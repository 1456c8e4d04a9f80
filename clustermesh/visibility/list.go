package visibility

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"causeway/internal/scope"
	"causeway/kvstore"
	"causeway/lb/globaldns"
	"causeway/policy"
)

// Listing is what a peer can read in a cluster's etcd. Its lists are sorted.
type Listing struct {
	// Export is the peer's scope without the Local namespaces, which Cilium's
	// annotation hides from every peer.
	Export scope.Namespaces
	Local  []string
	// Namespaces have at least one visible entry.
	Namespaces []string
	// Services and Pods are NAMESPACE/NAME, Policies are KIND NAMESPACE/NAME,
	// and Names are the host names in global DNS.
	Services, Pods, Policies, Names []string
	Nodes, Identities               int
}

// List reads a cluster's own etcd, and returns the entries that a peer sees.
func List(ctx context.Context, store kvstore.Store, cluster, peer string, export scope.Namespaces) (Listing, error) {
	local, err := store.Get(ctx, policy.LocalNamespacesKey(cluster))
	if err != nil && !errors.Is(err, kvstore.ErrNotFound) {
		return Listing{}, fmt.Errorf("read the local namespaces: %w", err)
	}
	entries, err := store.List(ctx, kvstore.Prefix)
	if err != nil {
		return Listing{}, fmt.Errorf("list what cluster %s can see: %w", peer, err)
	}
	v := View{Peer: peer, Export: export, Global: policy.GlobalNamespaces(local.Value)}
	l := Listing{Export: export.Intersect(v.Global)}
	l.Local, _ = v.Global.Names()
	for _, e := range entries {
		if value, visible := v.Admit(e.Key, e.Value); visible {
			l.add(cluster, e.Key, value)
		}
	}
	l.Namespaces = slices.DeleteFunc(l.Namespaces, func(name string) bool { return name == "" })
	for _, list := range []*[]string{&l.Namespaces, &l.Services, &l.Pods, &l.Policies, &l.Names} {
		slices.Sort(*list)
		*list = slices.Compact(*list)
	}
	return l, nil
}

func (l *Listing) add(cluster, key string, value []byte) {
	namespace := NamespaceOf(key, value)
	kind, path := splitKey(key)
	document, isDocument := strings.CutPrefix(key, policy.ExportPrefix(cluster))
	switch {
	case kind == "nodes":
		l.Nodes++
	case kind == "services":
		l.Services = append(l.Services, path)
	case (kind == "addresses" || kind == "claims") && namespace != "":
		l.Pods = append(l.Pods, endpointOf(value))
	case kind == "identities" && strings.HasPrefix(path, "ids/"):
		l.Identities++
	case isDocument:
		switch d, err := policy.DecodeDocument(cluster, document, value); {
		case err != nil:
		case d.Kind == policy.KindNamespace:
			namespace = d.Name
		case d.IsPolicy():
			namespace, l.Policies = d.Namespace, append(l.Policies, d.Ref.String())
		}
	case strings.HasPrefix(key, globaldns.DocumentsPrefix(cluster)):
		if d, err := globaldns.DecodeDocument(cluster, key, value); err == nil {
			namespace, l.Names = d.Namespace, append(l.Names, d.Names()...)
		}
	}
	l.Namespaces = append(l.Namespaces, namespace)
}
