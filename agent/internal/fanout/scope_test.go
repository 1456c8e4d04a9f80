package fanout

import (
	"strings"
	"sync/atomic"
	"testing"

	"causeway/clustermesh/peering"
	"causeway/internal/scope"
	"causeway/observe/flow"
)

func TestScopeHidesNamespacesFromFlowQueries(t *testing.T) {
	t.Parallel()
	east := newCluster(t, "east", 1, "10.1.0.0/16")
	west := newCluster(t, "west", 2, "10.2.0.0/16")
	client := east.pod("client", 1)
	server := west.pod("server", 2)
	hidden := west.pod("db", 3)
	local := west.pod("cache", 4)
	hidden.Namespace = "secret"
	local.Namespace = "secret-local"
	limited, err := scope.Only(server.Namespace, local.Namespace)
	must(t, err)
	var widened atomic.Bool
	limit := func(cfg *Config, _ *peering.Config) {
		cfg.ShareRequests = true
		cfg.IsLocalNamespace = func(namespace string) bool { return namespace == local.Namespace }
		cfg.Exports = func(string) scope.Namespaces {
			if widened.Load() {
				return scope.Namespaces{}
			}
			return limited
		}
	}
	e1 := east.addNode("e1")
	nodes := []*node{west.addNode("w1", limit), west.addNode("w2", limit)}
	connect(east, west)
	for _, n := range nodes {
		allowed := opened(client, server, flow.Ingress)
		allowed.Detail = "secret"
		allowed.Service = &flow.Service{}
		allowed.Service.Namespace = "secret"
		allowed.Policies = []flow.Policy{
			{Kind: "NetworkPolicy", Namespace: server.Namespace, Name: "allow"},
			{Kind: "CiliumClusterwideNetworkPolicy", Name: "protect-secret"},
		}
		lookup := opened(server, client, flow.Egress)
		lookup.Kind = flow.KindDNS
		lookup.DNS = &flow.DNS{Query: "db.secret.svc"}
		n.store.Add(allowed, lookup, opened(client, hidden, flow.Ingress), opened(hidden, client, flow.Egress),
			opened(client, local, flow.Ingress))
	}
	raw := func(operation string) (all string) {
		must(t, e1.service.AskPeerFlows(t.Context(), east.listPeers()[0], []byte(`{"operation":"`+operation+`"}`),
			func(item []byte) error { all += string(item); return nil }))
		return all
	}
	if all := raw("observe"); strings.Count(all, `"allow"`) != 2 || strings.Contains(all, "secret") {
		t.Errorf("observe returns %s", all)
	}
	if all := raw("graph"); strings.Contains(all, "secret") {
		t.Errorf("graph returns %s", all)
	}
	widened.Store(true)
	if all := raw("observe"); !strings.Contains(all, "db.secret.svc") || strings.Contains(all, local.Namespace) {
		t.Errorf("without a scope, observe returns %s", all)
	}
}

func TestScopedRequestOfThePreviousReleaseIsAccepted(t *testing.T) {
	request := `{"operation":"` + string(states) + `","scoped":true}`
	if _, err := new(Mesh).readRequest("", []byte(request)); err != nil {
		t.Error(err)
	}
}
