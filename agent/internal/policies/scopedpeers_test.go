package policies

import (
	"encoding/json"
	"net/netip"
	"strings"
	"testing"

	"causeway/clustermesh/table"
	"causeway/identity"
	"causeway/internal/scope"
	"causeway/policy"
)

func TestScopedPeerGetsVerdictsWithoutNames(t *testing.T) {
	onNode(t, func(n *testNode) {
		export, err := scope.Only("default")
		n.must(err)
		put(n, n.tables.Peers, table.Peer{Name: "west", ID: 2, Scope: scope.Scope{Export: export}})
		n.pod("east", "server", "10.1.1.2")
		n.pod("east", "open", "10.1.1.3")
		n.pod("west", "client", "10.2.1.2")
		n.announce("east", identity.Endpoint{
			Namespace: "secret", Name: "db", Labels: identity.Labels{identity.NamespaceLabel: "secret"},
			Identity: identity.Compose(1, 400), Address: netip.MustParseAddr("10.1.1.9"),
			IfIndex: 99, HostLink: "vethdb",
		})
		n.apply(knp("server", "ingress: [{from: [{namespaceSelector: {matchLabels: {team: secret}}}]}]"))
		ask := func(to string) (a peerResponse) {
			question, err := json.Marshal(peerRequest{Side: &sideQuestion{
				From: "west/default/client", To: to, Port: 80, Protocol: "TCP",
				Direction: policy.Ingress,
			}})
			n.must(err)
			text, err := n.Answer(n.Context(), "west", question)
			n.must(err)
			n.must(json.Unmarshal(text, &a))
			if strings.Contains(string(text), "secret") || a.Error != "" {
				n.Errorf("the response about %s is %s", to, text)
			}
			return a
		}
		if denied, allowed := ask("east/default/server"), ask("east/default/open"); denied.Side.Allowed ||
			!allowed.Side.Allowed {
			n.Errorf("got %+v and %+v", denied.Side, allowed.Side)
		}
		missing := ask("east/secret/none").Side
		for _, to := range []string{"east/secret/db", "10.1.1.9"} {
			if got := ask(to).Side; got.Allowed || got.Why != missing.Why {
				n.Errorf("%s: got %+v, but %+v for a pod that does not exist", to, got, missing)
			}
		}
	})
}

func TestLocalNamespacesAreListedInsteadOfExported(t *testing.T) {
	onNode(t, func(n *testNode) {
		v := n.cfg.view()
		txn := n.tables.DB.WriteTxn(n.tables.Documents)
		defer txn.Abort()
		for name, local := range map[string]bool{"web": false, "secret": true} {
			d := policy.Document{Cluster: "east", Kind: policy.KindNamespace, Name: name, Local: local}
			_, err := table.Put(txn, n.tables.Documents, d, table.Equal)
			n.must(err)
		}
		v.read = txn
		written := map[string][]byte{}
		for _, op := range exportOps(v, policy.ExportPrefix("east"), nil) {
			written[op.Key] = op.Value
		}
		global := policy.GlobalNamespaces(written[policy.LocalNamespacesKey("east")])
		if len(written) != 2 || written[policy.ExportPrefix("east")+"Namespace//web"] == nil ||
			global.String() != "all except secret" {
			n.Errorf("wrote %s", written)
		}
	})
}
