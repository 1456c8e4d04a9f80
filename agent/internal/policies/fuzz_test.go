package policies

import (
	"bytes"
	"encoding/json"
	"testing"

	"causeway/clustermesh/table"
	"causeway/internal/dev/testenv/fuzzdoc"
	"causeway/internal/scope"
	"causeway/policy"
)

func FuzzPeerQuestion(f *testing.F) {
	question, _ := json.Marshal(peerRequest{Side: &sideQuestion{
		From: "west/default/client", To: "east/default/server", Port: 80, Protocol: "TCP",
		Request: "GET /a", Headers: []string{"A: b"}, ServerName: "a.test",
		Direction: policy.Ingress, Proxied: true,
	}})
	fuzzdoc.Run(f, []string{string(question), `{"side":{"direction":0,"relay":"west/n1"}}`}, func(t *testing.T, question []byte) {
		onNode(t, func(n *testNode) {
			export, _ := scope.Only("default")
			put(n, n.tables.Peers, table.Peer{Name: "west", ID: 2, Scope: scope.Scope{Export: export}})
			n.pod("east", "server", "10.1.1.2")
			n.pod("west", "client", "10.2.1.2")
			n.apply(knp("server", "ingress: [{from: [{namespaceSelector: {matchLabels: {team: secret}}}]}]"))
			response, err := n.Answer(n.Context(), "west", question)
			if err != nil || bytes.Contains(response, []byte("secret")) {
				n.Errorf("a scoped peer gets %s, %v", response, err)
			}
		})
	})
}
