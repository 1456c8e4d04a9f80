package policies

import (
	"strings"
	"testing"

	"causeway/observe/api"
)

// Without etcd, another node's pod would look like an external address, to which
// no ingress policy applies.
func TestNothingIsExplainedBeforeTheFirstSync(t *testing.T) {
	onNode(t, func(n *testNode) {
		q := api.PolicyQuestion{From: "198.51.100.1", To: "10.1.2.4", Protocol: "TCP", Port: 80}
		listed := make(chan struct{})
		n.config.Listed = listed
		n.restart()
		if answers, err := n.Explain(n.Context(), q); err == nil || !strings.Contains(err.Error(), "ask another node") {
			n.Errorf("without etcd: got %+v, %v", answers, err)
		}
		if _, err := n.try(n.Context(), nil); err == nil {
			n.Error("policy try reports on connections that it cannot attribute")
		}
		close(listed)
		if _, err := n.Explain(n.Context(), q); err != nil {
			n.Errorf("after the listing: %v", err)
		}
	})
}
