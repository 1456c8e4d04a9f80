package e2e

import (
	"encoding/json"
	"fmt"
	"net"
	"net/http"
	"net/netip"
	"testing"

	"causeway/identity"
	"causeway/internal/dev/testenv"
	"causeway/testbed"
	"causeway/testbed/internal/host"
)

// outsideServer serves port 8080 at more addresses of the machine of east's etcd, and
// returns that machine's own address.
func (m *mesh) outsideServer(addresses ...string) (gateway string) {
	m.Helper()
	for _, a := range addresses {
		m.command("east/kvstore", "ip", "address", "add", a, "dev", "eth0")
	}

	var listener net.Listener
	if err := host.InNS(m.bed.Internals().KVStoreNS("east"), func() (err error) {
		listener, err = net.Listen("tcp4", ":8080")
		return err
	}); err != nil {
		m.Fatal(err)
	}
	server := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		json.NewEncoder(w).Encode(testbed.Served{ServedBy: "outside"})
	})}
	go server.Serve(listener)
	m.Cleanup(func() { server.Close() })
	return "172.29.1.2"
}

// Servers outside the mesh have addresses of west and north. Only east's second node
// knows of any, and the first one connects.
func TestConnectTakesNoAddress(t *testing.T) {
	testenv.Release(t, testenv.Mesh)
	testenv.Measures(t)
	testenv.Tools(t, "ip")
	t.Parallel()
	m := apart(t, 2, "east", "west", "north")
	client := m.server("east", "node2", "client")
	west := m.server("west", "node1", "a")
	north := m.server("north", "node1", "a")

	const service = `{apiVersion: v1, kind: Service, metadata: {name: %s, annotations: {service.cilium.io/global: "true"}},
  spec: {clusterIP: %s, selector: {app: shop}, ports: [{port: 8080}]}}`
	m.declare(fmt.Sprintf(service, "routed", "100.64.128.10"), "west")
	m.declare(fmt.Sprintf(service, "static", "192.168.50.10"), "north")
	m.declare(fmt.Sprintf(service, "usable", "100.64.192.10"), "north")

	gateway := m.outsideServer(west.Address.String()+"/16", north.Address.String(),
		"100.64.128.10", "100.64.192.11", "192.168.50.10", "100.104.1.4")
	m.command("east/kvstore", "ip", "route", "add", "10.1.2.0/24", "via", "172.29.1.12")
	m.command("east/node2", "sh", "-ec", "ip address add 10.2.200.1/16 dev eth0; "+
		"ip route add 100.64.128.0/24 via "+gateway+"; ip route replace default via "+gateway)

	wantOutside := func(when string, servers map[string]string) {
		t.Helper()
		for name, address := range servers {
			for _, from := range []string{m.bed.Internals().PodNS("east", "client"), m.bed.Internals().NodeNS("east", "node2")} {
				if served, err := fetch(from, address+":8080"); err != nil || served.ServedBy != "outside" {
					t.Errorf("%s, %s gets %q, %v from %s", when, from, served.ServedBy, err, name)
				}
			}
		}
	}
	used := map[string]string{"a pod's IP behind the default route": north.Address.String()}
	unused := map[string]string{
		"a pod's IP on an attached subnet":      west.Address.String(),
		"a cluster IP behind a route":           "100.64.128.10",
		"a free address of a Service CIDR":      "100.64.192.11",
		"a cluster IP outside the Service CIDR": "192.168.50.10",
		"an address of the former pool":         "100.104.1.4",
	}
	wantOutside("before connect", used)

	m.connect("east", "west")
	m.connect("east", "north")
	m.talk(client, west)
	m.talk(client, north)
	for peer, ip := range map[string]netip.Addr{"west": addr("100.64.128.10"), "north": addr("100.64.192.10")} {
		at := netip.AddrPortFrom(m.peerOf("east", peer).Aliases.Local(ip), 8080)
		m.eventually("the Service of "+peer+" is served", func() string {
			if served, err := fetch(m.bed.Internals().PodNS("east", "client"), at.String()); served.ServedBy != peer+"/a" {
				return fmt.Sprintf("at %s: %+v, %v", at, served, err)
			}
			return ""
		})
	}
	wantOutside("after connect", used)
	wantOutside("after connect", unused)

	// West had connections only through the mesh, which are no reason for an alias.
	m.disconnect("west", "east")
	m.connect("east", "west")
	if aliases := m.peerOf("west", "east").Aliases; len(aliases) > 0 {
		t.Errorf("after a reconnect, west has the aliases %v", aliases)
	}
}

func TestAliasesBesideTailscale(t *testing.T) {
	testenv.Release(t, testenv.Mesh)
	testenv.Tools(t, "ip", "nft")
	t.Parallel()
	m := sameRanges(t, testbed.Options{Encryption: identity.EncryptInterCluster})
	west := m.server("west", "node1", "a")
	m.command("east/node1", "sh", "-ec", `ip tuntap add tailscale0 mode tun; ip address add 100.101.102.103 dev tailscale0
nft 'table ip ts { chain input { type filter hook input priority 0; iifname != "tailscale0" ip saddr 100.64.0.0/10 drop; }; }'`)
	m.connect("east", "west")

	at := netip.AddrPortFrom(m.peerOf("east", "west").Aliases.Local(west.Address), 8080)
	m.eventually("the host reaches the peer's pod", func() string {
		if served, err := fetch(m.bed.Internals().NodeNS("east", "node1"), at.String()); served.ServedBy != "west/a" {
			return fmt.Sprintf("at %s: %+v, %v", at, served, err)
		}
		return ""
	})
}
