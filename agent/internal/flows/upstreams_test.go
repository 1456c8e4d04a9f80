package flows

import (
	"testing"
	"time"

	"causeway/datapath"
	"causeway/identity"
	"causeway/internal/dev/testenv/bubble"
	"causeway/internal/l4"
	"causeway/lb"
	"causeway/lb/routing"
	"causeway/lb/routing/proxyrecord"
	"causeway/observe/flow"
)

func TestProxyConnectionHasTheService(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		n := newNode(t)
		expect := func(why, source string, client identity.Number, want string) {
			t.Helper()
			time.Sleep(2 * backendLifetime)
			r := n.record(func(e *datapath.FlowEvent) {
				e.Source, e.SourceIdentity, e.Service = address(source), client, address("")
			})
			got := ""
			if r.Service != nil && r.Service.Upstream {
				got = r.Service.Name.Name
			}
			if got != want {
				t.Errorf("%s: the Service is %+v, want %q", why, r.Service, want)
			}
		}
		serve := func(name string, l7 bool) {
			port := lb.PortKey{Service: lb.Name{Namespace: "default", Name: name}, Port: "80", Protocol: l4.TCP, Family: lb.IPv4}
			put(n, n.cfg.Tables.Targets, lb.Target{
				Port: port, Address: address(shopAt).Addr(), Number: 8080, Cluster: "west", Node: "n2",
			})
			if l7 {
				put(n, n.cfg.Tables.Routes, lb.Route{Port: port})
			}
		}
		const proxy = "172.29.1.11:50000"
		serve("l4", false)
		expect("no L7 Service", proxy, clientID, "")
		serve("shop", true)
		expect("one L7 Service", proxy, clientID, "shop")
		expect("the gateway", proxy, identity.Ingress, "shop")
		expect("the pod itself", clientAt, clientID, "")
		expect("the node itself", proxy, identity.Host, "")
		serve("canary", true)
		expect("two L7 Services", proxy, clientID, "")
		n.fromProxy(false, func(in *proxyrecord.Record) {
			in.Service.Name, in.Route = "front", routing.ID{Kind: "HTTPRoute", Namespace: "default", Name: "split"}
		})
		expect("after a routed request", proxy, clientID, "front")
		n.record(func(e *datapath.FlowEvent) {
			e.Destination = e.Service
			e.Redirected = true
		})
		expect("after the client dialed one", proxy, clientID, "shop")
	})
}

func TestLateDatagramIsAReply(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		n := newNode(t)
		frontend := frontendAt(serviceAt, false)
		frontend.Protocol = l4.UDP
		put(n, n.cfg.Tables.Frontends, frontend)
		n.record(func(e *datapath.FlowEvent) {
			e.Protocol = 17
			e.Kind = datapath.FlowClosed
		})
		reply := func(e *datapath.FlowEvent) {
			e.Protocol, e.Ingress, e.Began, e.Service, e.Added.Bytes = 17, true, e.Time, address(""), 99
			e.Source, e.Destination, e.SourceIdentity, e.DestinationIdentity = e.Destination, e.Source, shopID, clientID
		}
		time.Sleep(12 * time.Second)
		if r := n.record(reply); r.Event != flow.Updated || r.Direction != flow.Egress || r.Destination.Port != 8080 ||
			r.Added.ReplyBytes != 99 || r.Service == nil {
			t.Errorf("a late reply: %+v", r)
		}
		time.Sleep(replyWait)
		if r := n.record(reply); r.Event != flow.Opened || r.Source.Port != 8080 {
			t.Errorf("a datagram minutes later: %+v", r)
		}
	})
}

func TestAgentsOwnTrafficIsRecordedOnlyIfDropped(t *testing.T) {
	n := newNode(t)
	n.cfg.AgentPorts = []uint16{7956}
	gossip := func(kind datapath.FlowKind, from identity.Number) *flow.Record {
		return n.record(func(e *datapath.FlowEvent) {
			e.Kind, e.Source, e.Destination = kind, address("172.29.1.11:7956"), address("172.29.2.11:7956")
			e.SourceIdentity, e.DestinationIdentity, e.Service = from, identity.RemoteNode, address("")
		})
	}
	if r := gossip(datapath.FlowOpened, identity.Host); r != nil {
		t.Errorf("gossip is recorded: %+v", r)
	}
	if gossip(datapath.FlowDropped, identity.Host) == nil || gossip(datapath.FlowOpened, clientID) == nil {
		t.Error("a drop, or a pod's traffic to that port, is not recorded")
	}
}
