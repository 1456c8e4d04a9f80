package path

import (
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"causeway/internal/l4"
	"causeway/lb/routing"
)

func addrs(text string) (all []netip.Addr) {
	for a := range strings.FieldsSeq(text) {
		all = append(all, netip.MustParseAddr(a))
	}
	return all
}

func TestPlan(t *testing.T) {
	own := addrs("192.0.2.1")
	other := netip.MustParseAddr("192.0.2.2")
	etcd := netip.MustParseAddr("192.0.2.3")
	n := node{
		addresses: own, hostPorts: []uint16{443}, listening: map[uint16]bool{22: true}, reserved: []netip.AddrPort{
			netip.AddrPortFrom(own[0], 7967),
		},
		isNode: func(a netip.Addr) bool { return a == other },
		reject: func(a netip.Addr) string { return map[netip.Addr]string{etcd: "it is etcd's"}[a] },
	}
	http := routing.Port{Protocol: l4.TCP, Number: 80}
	ssh := routing.Port{Protocol: l4.TCP, Number: 22}
	for name, c := range map[string]struct {
		gateway                 routing.Gateway
		virtual, ports, problem string
	}{
		"virtual IPs": {
			gateway: routing.Gateway{
				Addresses: addrs("192.0.2.9 2001:db8::9"), Ports: []routing.Port{
					ssh, {Protocol: l4.UDP, Number: 53, NodePort: 30053},
				},
			},
			virtual: "192.0.2.9 2001:db8::9", ports: "192.0.2.9:22 [2001:db8::9]:22",
		},
		"host port": {
			gateway: routing.Gateway{OnNodes: true, Ports: []routing.Port{{Protocol: l4.TCP, Number: 443}}},
			ports:   "*:443", problem: "a pod has it as a host port",
		},
		"reserved port": {
			gateway: routing.Gateway{
				OnNodes: true, Addresses: addrs("192.0.2.9"), Ports: []routing.Port{
					{Protocol: l4.TCP, Number: 7967, NodePort: 7967},
				},
			},
			virtual: "192.0.2.9", ports: "192.0.2.9:7967", problem: "the agent reserves it",
		},
		"node port":         {gateway: routing.Gateway{Ports: []routing.Port{{Protocol: l4.TCP, Number: 80, NodePort: 30080}}}, ports: "*:30080 127.0.0.1:30080"},
		"on nodes":          {gateway: routing.Gateway{OnNodes: true, Ports: []routing.Port{http, ssh}}, ports: "*:80", problem: "port 22"},
		"this node's IP":    {gateway: routing.Gateway{Addresses: own, NodeIPs: own, Ports: []routing.Port{http, ssh}}, ports: "192.0.2.1:80", problem: "port 22"},
		"another node's IP": {gateway: routing.Gateway{Addresses: []netip.Addr{other}, Ports: []routing.Port{http}}},
		"an ExternalIP":     {gateway: routing.Gateway{Addresses: addrs("192.0.2.9"), NodeIPs: addrs("192.0.2.9"), Ports: []routing.Port{http}}},
		"etcd's IP":         {gateway: routing.Gateway{Addresses: []netip.Addr{etcd}, Ports: []routing.Port{http}}, problem: "it is etcd's"},
	} {
		p := newPlan([]*routing.Gateway{&c.gateway}, n)
		var ports []string
		for at := range p.Ports {
			if at.Addr().IsValid() {
				ports = append(ports, at.String())
			} else {
				ports = append(ports, fmt.Sprint("*:", at.Port()))
			}
		}
		slices.Sort(ports)
		virtual := slices.SortedFunc(maps.Keys(p.Virtual), netip.Addr.Compare)
		if !slices.Equal(virtual, addrs(c.virtual)) || strings.Join(ports, " ") != c.ports {
			t.Errorf("%s: virtual IPs %v and ports %v, want [%s] and [%s]", name, virtual, ports, c.virtual, c.ports)
		}
		if problems := strings.Join(p.problems.Messages(), "; "); !strings.Contains(problems, c.problem) ||
			(c.problem == "" && problems != "") {
			t.Errorf("%s: problems are %q, want %q", name, problems, c.problem)
		}
	}
}
