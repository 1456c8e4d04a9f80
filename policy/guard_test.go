package policy

import (
	"testing"

	"causeway/identity"
)

func TestAGuardAdmitsOnlyItsNodeAndItsLists(t *testing.T) {
	pod := func(app string) End {
		labels := map[string]string{"app": app, identity.NamespaceLabel: "shop", identity.PortLabels + "web": "TCP-8080"}
		return End{Kind: Pod, Cluster: "east", Labels: labels}
	}
	guard := func(port Port, direct string) *Policy {
		return &Policy{Ref: Ref{Kind: KindService, Name: direct}, Specs: []Spec{{
			Subject: Selector{Is("app", "pay")},
			Guards:  []Guard{{Port: port, Direct: []Peer{{Kind: Pod, Pods: Selector{Is("app", direct)}}}}},
		}}}
	}
	policies := []*Policy{
		guard(Port{Protocol: TCP, Name: "web"}, "scraper"), guard(Port{Protocol: TCP, First: 8080, Last: 8080}, "backup"),
	}
	claimed := pod("scraper")
	claimed.Claimed = true

	for name, c := range map[string]struct {
		Connection
		refused bool
	}{
		"a client":           {Connection{From: pod("client"), To: pod("pay"), Port: 8080}, true},
		"a gateway":          {Connection{From: End{Kind: Gateway}, To: pod("pay"), Port: 8080}, true},
		"another node":       {Connection{From: End{Kind: RemoteNode}, To: pod("pay"), Port: 8080}, true},
		"a claimed identity": {Connection{From: claimed, To: pod("pay"), Port: 8080}, true},
		"its own node":       {Connection{From: End{Kind: Host}, To: pod("pay"), Port: 8080}, false},
		"the first list":     {Connection{From: pod("scraper"), To: pod("pay"), Port: 8080}, false},
		"the second list":    {Connection{From: pod("backup"), To: pod("pay"), Port: 8080}, false},
		"another port":       {Connection{From: pod("client"), To: pod("pay"), Port: 9090}, false},
		"another pod":        {Connection{From: pod("client"), To: pod("cart"), Port: 8080}, false},
	} {
		c.Protocol = TCP
		if v, refused := Refuses(policies, &c.Connection); refused != c.refused {
			t.Errorf("%s: refused is %t: %v", name, refused, v)
		}
		if !Decide(policies, Ingress, &c.Connection).Allowed {
			t.Errorf("%s: a guard isolates the pod", name)
		}
	}
}
