package causes

import (
	"net/netip"
	"slices"
	"testing"

	"causeway/identity"
	"causeway/internal/problem"
	"causeway/observe/api"
	"causeway/observe/flow"
)

func TestForwardPolicyExplainsExternalFailures(t *testing.T) {
	problems := []api.Problem{{ID: problem.Datapath, Code: problem.CodeForwardDropIPv4, Message: "reworded"}}
	for _, tc := range []struct {
		to, node string
		want     ID
	}{{"192.0.2.1", "east/n", ForwardDropped}, {"192.0.2.1", "east/other", Unknown}, {"2001:db8::1", "east/n", Unknown}} {
		host := flow.End{IP: netip.MustParseAddr(tc.to), Port: 443, Identity: identity.World}
		s := &scene{Evidence{Now: now, NodeProblems: map[string][]api.Problem{tc.node: problems}}}
		s.ongoing(connection(web, host, func(c *flow.Connection) {
			unanswered(flow.StateSent)(c)
			c.Service = nil
		}))

		if nodes := s.Traffic.NodesWithoutExternalReplies(); !slices.Equal(nodes, []string{"east/n"}) {
			t.Errorf("%+v: it would query %q", tc, nodes)
		}
		if got := Find(s.Evidence).Failing(); got == nil || got.ID != tc.want {
			t.Errorf("%+v: the cause is %+v", tc, got)
		}
	}
}
