package e2e

import (
	"bytes"
	"cmp"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/vishvananda/netlink"

	"causeway/identity"
	"causeway/internal/dev/testenv"
	"causeway/observe/api"
	"causeway/testbed"
	"causeway/testbed/internal/host"
	"causeway/testbed/internal/plan"
)

// announcedGateway takes an address. /ping needs no backend, so it
// works whichever node dies.
const announcedGateway = `apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: web}
spec:
  gatewayClassName: causeway
  addresses: [{value: "%s"}]
  listeners: [{name: http, protocol: HTTP, port: 80}]
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: shop}
spec:
  parentRefs: [{name: web}]
  rules:
  - backendRefs: [{name: shop, port: 80}]
    timeouts: {request: 1s}
  - matches: [{path: {value: /ping}}]
    filters: [{type: RequestRedirect, requestRedirect: {hostname: pong.example}}]
`

// announceBed is one cluster whose Gateway an external host uses.
type announceBed struct {
	policyBed
	world *party
}

func TestGatewayAnnouncements(t *testing.T) {
	testenv.Release(t, testenv.Gateway)
	testenv.Measures(t)
	for _, underlay := range []testbed.Underlay{testbed.UnderlayIPv4, testbed.UnderlayIPv6} {
		t.Run(string(underlay), func(t *testing.T) { testAnnouncements(t, underlay) })
	}
}

func testAnnouncements(t *testing.T, underlay testbed.Underlay) {
	b := announceBed{policyBed: newPolicyBed(t, testbed.Options{Clusters: []string{"east"}, Nodes: 3, Underlay: underlay})}
	b.world = b.outsider("east")
	unused := cmp.Or(b.world.v4, b.world.v6).AsSlice()
	unused[len(unused)-1] = 200
	vip, _ := netip.AddrFromSlice(unused)
	b.server("east", "node1", "server")
	_, err := b.agent("east").ApplyServices(t.Context(), []byte(shop))
	b.must(err)
	var out bytes.Buffer
	code, err := b.bed.Exec(t.Context(), testbed.Target{Cluster: "east", Node: "node1"}, []string{"clustermesh", "gateway", "apply", "-f", "-"},
		testbed.Stdio{In: strings.NewReader(fmt.Sprintf(announcedGateway, vip)), Out: &out, Err: &out})
	if err != nil || code != 0 {
		t.Fatalf("gateway apply: exit code %d, %v\n%s", code, err, &out)
	}
	b.awaitStatus(b.world, vip, "/", http.StatusOK)
	b.wantOnlyAnnouncer(vip, b.announcer(vip, b.nodesOf("east")...))
	b.part("policy", func(p policyBed) { announceBed{p, b.world}.testPolicy(vip) })
	b.testDeadAgent(vip)
	b.testDeadNode(vip)
	b.testIsolatedNode(vip)
}

func (b announceBed) testPolicy(vip netip.Addr) {
	// The backend is local to one of these gateways, and remote to the other.
	near := b.party("east/default/near", "node1")
	far := b.party("east/default/far", "node2")
	expect := func(status int, allowed bool) {
		b.Helper()
		for _, from := range []*party{b.world, near, far} {
			b.awaitStatus(from, vip, "/", status)
		}
		answers, err := b.agent("east").ExplainPolicy(b.Context(), api.PolicyQuestion{From: "ingress", To: "server", Port: backendPort, Protocol: "TCP"})
		if err != nil || answers[0].Allowed != allowed {
			b.Errorf("explain says %+v, %v; want allowed to be %v", answers, err, allowed)
		}
	}
	b.apply("east", ciliumAbout("shop", "ingress: [{fromEntities: [world, host, remote-node]}, {fromEndpoints: [{}]}]"))
	expect(http.StatusGatewayTimeout, false)
	if drops, _ := b.typed("", "drops"); !strings.Contains(drops, "ingress (") {
		b.Errorf("policy drops does not name the gateway:\n%s", drops)
	}
	b.apply("east", ciliumAbout("shop", "ingress: [{fromEntities: [ingress]}]"))
	expect(http.StatusOK, true)
	b.deleteAll()
	b.apply("east", about("shop", "ingress: [{from: [{namespaceSelector: {matchLabels: {causeway.io/entity: ingress}}}]}]"))
	expect(http.StatusOK, true)

	for entity, allowed := range map[string]bool{"world": false, "ingress": true, "cluster": true} {
		b.apply("east", ciliumAbout("far", "egress: [{toEntities: ["+entity+"]}]"))
		answers, err := b.agent("east").ExplainPolicy(b.Context(), api.PolicyQuestion{From: far.name, To: vip.String(), Port: 80, Protocol: "TCP"})
		if err != nil || answers[0].Allowed != allowed {
			b.Errorf("with egress to %s, explain says %+v, %v", entity, answers, err)
		}
		if allowed {
			b.awaitStatus(far, vip, "/", http.StatusOK)
		} else if status, _ := statusAt(far, vip, "/", silence); status != 0 {
			b.Errorf("egress to %s reaches the Gateway: status %d", entity, status)
		}
	}
}

func (b announceBed) testDeadAgent(vip netip.Addr) {
	owner := b.announcer(vip, b.nodesOf("east")...)
	victim := testbed.Victim{Kind: "agent", Cluster: "east", Node: owner}
	others := b.without(owner)
	b.kill(victim)
	b.eventually("the agent's death is noticed", func() string {
		nodes := b.statusOf(others[0]).Gossip.Nodes
		if !strings.Contains(fmt.Sprint(nodes), string(identity.NodeAgentDown)) {
			return fmt.Sprint(nodes)
		}
		return ""
	})
	if now := b.announcer(vip, others...); now != owner {
		b.Errorf("%s moved from %s to %s because an agent died", vip, owner, now)
	}
	b.wantOnlyAnnouncer(vip, owner)
	b.start(victim)
	b.wantOnlyAnnouncer(vip, b.announcer(vip, b.nodesOf("east")...))
}

func (b announceBed) testDeadNode(vip netip.Addr) {
	owner := b.announcer(vip, b.nodesOf("east")...)
	b.awaitNeighbor(vip, owner)
	victim := testbed.Victim{Kind: "node", Cluster: "east", Node: owner}
	killed := make(chan error, 1)
	dead := b.macOf(owner)
	start := time.Now()
	go func() { killed <- b.bed.Kill(b.Context(), victim) }()
	b.eventually("another node serves "+vip.String(), func() string {
		if status, err := statusAt(b.world, vip, "/ping", 50*time.Millisecond); status != http.StatusFound || b.neighbor(vip, false) == dead {
			return fmt.Sprint(status, err)
		}
		return ""
	})
	promiseWithin(b.T, "a dead node's address "+vip.String()+" moves", time.Since(start), 3*time.Second)
	b.must(<-killed)
	b.wantOnlyAnnouncer(vip, b.announcer(vip, b.without(owner)...))
	b.start(victim)
	b.awaitNeighbor(vip, owner)
}

// An isolated node takes every address, and still reaches the external host.
func (b announceBed) testIsolatedNode(vip netip.Addr) {
	owner := b.announcer(vip, b.nodesOf("east")...)
	isolated := b.without(owner)[0]
	for _, other := range b.without(isolated) {
		b.must(b.bed.Partition(b.Context(), testbed.Partition{A: "east/" + isolated, B: "east/" + other, Loss: 100}))
	}
	b.awaitNeighbor(vip, isolated)
	b.must(b.bed.HealAll(b.Context()))
	b.awaitNeighbor(vip, owner)
	b.wantOnlyAnnouncer(vip, b.announcer(vip, b.nodesOf("east")...))
}

func (b announceBed) without(node string) []string {
	return slices.DeleteFunc(b.nodesOf("east"), func(n string) bool { return n == node })
}

func (b announceBed) statusOf(node string) api.Status {
	client := b.bed.Client("east", node)
	defer client.Close()
	status, err := client.Status(b.Context())
	if err != nil {
		return api.Status{} // Callers retry.
	}
	return *status
}

// announcer waits until the nodes agree on who announces an address.
func (b announceBed) announcer(vip netip.Addr, nodes ...string) (owner string) {
	b.Helper()
	b.eventually("the announcer of "+vip.String(), func() string {
		var named []string
		for _, node := range nodes {
			for _, a := range b.statusOf(node).Announcements {
				if a.Address == vip && a.Node != "" {
					owner = a.Node
					named = append(named, a.Node)
				}
			}
		}
		if len(named) != len(nodes) || len(slices.Compact(slices.Clone(named))) != 1 {
			problem := fmt.Sprintf("%v name %v", nodes, named)
			for _, node := range nodes {
				problem += fmt.Sprintf("\n%s sees %+v", node, b.statusOf(node).Gossip.Nodes)
			}
			return problem
		}
		return ""
	})
	return owner
}

// wantOnlyAnnouncer resolves an address several times. A second responder would
// win some of these races.
func (b announceBed) wantOnlyAnnouncer(vip netip.Addr, owner string) {
	b.Helper()
	b.awaitNeighbor(vip, owner)
	for range 10 {
		b.neighbor(vip, true)
		b.awaitStatus(b.world, vip, "/ping", http.StatusFound)
		if got, want := b.neighbor(vip, false), b.macOf(owner); got != want {
			b.Fatalf("%s resolves to %s, want %s of %s", vip, got, want, owner)
		}
	}
}

func (b announceBed) awaitNeighbor(vip netip.Addr, node string) {
	b.Helper()
	b.eventually("the external host sends "+vip.String()+" to "+node, func() string {
		status, err := statusAt(b.world, vip, "/ping", time.Second)
		if got, want := b.neighbor(vip, false), b.macOf(node); got != want || status != http.StatusFound {
			return fmt.Sprintf("it has %s, want %s; status %d, %v", got, want, status, err)
		}
		return ""
	})
}

// neighbor returns the external host's cached MAC for an address, or "".
func (b announceBed) neighbor(vip netip.Addr, forget bool) (mac string) {
	b.must(host.WithHandle(b.world.netns, func(h *netlink.Handle) error {
		all, err := h.NeighList(0, netlink.FAMILY_ALL)
		for _, entry := range all {
			if entry.IP.Equal(vip.AsSlice()) {
				mac = entry.HardwareAddr.String()
				if forget {
					err = h.NeighDel(&entry)
				}
			}
		}
		return err
	}))
	return mac
}

func (b announceBed) macOf(node string) (mac string) {
	b.must(host.WithHandle(b.bed.Internals().NodeNS("east", node), func(h *netlink.Handle) error {
		link, err := h.LinkByName(plan.UplinkName)
		if err == nil {
			mac = link.Attrs().HardwareAddr.String()
		}
		return err
	}))
	return mac
}

func (b announceBed) awaitStatus(from *party, vip netip.Addr, path string, want int) {
	b.Helper()
	b.eventually(fmt.Sprintf("GET %s%s from %s", vip, path, from.netns), func() string {
		if status, err := statusAt(from, vip, path, 5*time.Second); status != want {
			return fmt.Sprintf("status %d, %v; want %d", status, err, want)
		}
		return ""
	})
}

// statusAt returns the status of a request on a new connection, or 0.
func statusAt(from *party, vip netip.Addr, path string, within time.Duration) (status int, err error) {
	var conn net.Conn
	if conn, err = from.dial("tcp", netip.AddrPortFrom(vip, 80), within); err != nil {
		return 0, err
	}
	defer conn.Close()
	conn.SetDeadline(time.Now().Add(max(within, time.Second)))
	io.WriteString(conn, "GET "+path+" HTTP/1.1\r\nHost: shop.example\r\nConnection: close\r\n\r\n")
	var version string
	_, err = fmt.Fscan(conn, &version, &status)
	return status, err
}
