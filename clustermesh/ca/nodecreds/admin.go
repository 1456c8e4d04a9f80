package nodecreds

import (
	"context"
	"errors"
	"maps"
	"net/http"
	"slices"

	"causeway/identity"
	"causeway/internal/validate"
	"causeway/kvstore"
	"causeway/observe/api"
)

// Handle adds the administrator's routes. Nodes must not be able to reach mux.
func (s *Service) Handle(mux *http.ServeMux) {
	forNode := func(pattern string, do func(context.Context, string) (any, error)) {
		mux.HandleFunc(pattern+"/{node}", func(w http.ResponseWriter, r *http.Request) {
			node := identity.NodeLabel(r.PathValue("node"))
			if err := validate.Name("node", node); err != nil {
				api.Answer(w, nil, api.Invalid("%v", err))
				return
			}
			out, err := do(r.Context(), node)
			api.Answer(w, out, err)
		})
	}
	forNode("POST "+api.PathRevocations, func(ctx context.Context, node string) (any, error) { return s.Revoke(ctx, node) })
	forNode("DELETE "+api.PathRevocations, func(ctx context.Context, node string) (any, error) { return struct{}{}, s.Readmit(ctx, node) })
	forNode("DELETE "+api.PathNodes, func(ctx context.Context, node string) (any, error) { return struct{}{}, s.Forget(ctx, node) })
	forNode("DELETE "+api.PathJoinTokens, func(ctx context.Context, name string) (any, error) { return struct{}{}, s.RevokeToken(ctx, name) })
	mux.HandleFunc("GET "+api.PathCredentials, func(w http.ResponseWriter, r *http.Request) {
		all, err := s.List(r.Context())
		api.Answer(w, all, err)
	})
	mux.HandleFunc("POST "+api.PathJoinTokens, func(w http.ResponseWriter, r *http.Request) {
		var request api.JoinTokenRequest
		if err := api.Decode(r, &request); err != nil {
			api.Answer(w, nil, err)
			return
		}
		token, err := s.CreateToken(r.Context(), request)
		api.Answer(w, token, err)
	})
}

// List returns the state of each node's credential, by name.
func (s *Service) List(ctx context.Context) (out api.Credentials, err error) {
	out.Cluster = s.Cluster
	if out.Mode, err = Mode(ctx, s.Store); err != nil {
		return out, err
	}
	grants, err1 := readAll[Grant](ctx, s.Store, grantsPrefix)
	revoked, err2 := readAll[revocation](ctx, s.Store, RevokedPrefix)
	tokens, err3 := readAll[tokenRecord](ctx, s.Store, groupTokensPrefix)
	if err := errors.Join(err1, err2, err3); err != nil {
		return out, err
	}

	for _, t := range tokens {
		if s.Now().Before(t.Expires) {
			out.GroupTokens = append(out.GroupTokens, api.GroupToken{Name: t.Node, Expires: t.Expires, RemoveAfterSeconds: t.Temporary.Seconds})
		}
	}

	nodes := map[string]api.NodeCredential{}
	for _, g := range grants {
		n := api.NodeCredential{Node: g.Node, State: api.CredentialValid, User: g.User, Addresses: g.Addresses, PodCIDRs: g.PodCIDRs, Expires: g.Expires}
		n.GroupToken = g.Temporary.Token
		if s.Now().After(g.Expires) {
			n.State = api.CredentialExpired
		}
		nodes[g.Node] = n
	}
	if out.Mode != api.CredentialsPerNode {
		waiting, _, err := s.unmigrated(ctx)
		if err != nil {
			return out, err
		}
		for _, name := range waiting {
			nodes[name] = api.NodeCredential{Node: name, State: api.CredentialShared}
		}
	}
	for _, r := range revoked {
		if r.active() {
			nodes[r.Node] = r.show()
		}
	}
	out.Nodes = []api.NodeCredential{}
	for _, name := range slices.Sorted(maps.Keys(nodes)) {
		out.Nodes = append(out.Nodes, nodes[name])
	}
	return out, nil
}

// Forget removes a node's entries and frees its addresses and CIDRs. Unlike Revoke,
// it does not keep an agent from registering again.
func (s *Service) Forget(ctx context.Context, node string) error {
	_, revision, err := read[Grant](ctx, s.Store, grantsPrefix+node)
	if err != nil {
		return err
	}
	switch entry, err := s.Store.Get(ctx, identity.NodeKey(s.Cluster, node)); {
	case errors.Is(err, kvstore.ErrNotFound):
		if revision == 0 {
			return s.forgetLost(ctx, node)
		}
	case err != nil:
		return err
	case s.Running != nil:
		if n, err := identity.DecodeNode(entry.Key, entry.Value); err == nil && s.Running(ctx, n) {
			return api.Conflict("node %s is running and would re-register immediately: stop its agent first, or revoke it", node)
		}
	}
	return s.remove(ctx, node)
}

// forgetLost handles a name that etcd does not know. It is a typo, or a node that etcd has lost,
// and only the agents could tell which.
func (s *Service) forgetLost(ctx context.Context, node string) error {
	if err := EvictNode(ctx, s.Store, s.Cluster, node); err != nil {
		return err
	}
	return api.Missing("cluster %s has no node %q: see clustermesh node credentials; "+
		"if etcd has lost that node, the agents have now dropped their copies too", s.Cluster, node)
}
