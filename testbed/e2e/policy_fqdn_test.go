package e2e

import (
	"fmt"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/miekg/dns"

	"causeway/internal/dev/testenv"
	"causeway/observe/api"
	"causeway/testbed"
	"causeway/testbed/internal/host"
)

// withDNS is a policy for the pod app that allows some DNS queries, and one more rule.
func withDNS(queries, rule string) string {
	return ciliumAbout("app", `egress: [{`+rule+`}, {toEndpoints: [{}], toPorts: [{ports: [{port: "53"}], rules: {dns: [`+queries+`]}}]}]`)
}

func TestConnectionsSurviveFQDNChanges(t *testing.T) {
	testenv.Release(t, testenv.Policy)
	t.Parallel()
	b := newPolicyBed(t, testbed.Options{Nodes: 1})
	app := b.party("east/default/app", "node1")
	server := b.party("east/default/dns", "node1")
	api := b.outsider("east")
	other := b.outsider("west")
	b.nameServer(server, map[string]netip.Addr{"api": api.v4})
	allow := func(rule string) string { return withDNS(`{matchPattern: "*"}`, rule) }
	try := func(rule string, want ...string) {
		t.Helper()
		said, _ := b.typed(allow(rule), "try", "-f", "-", "--node", "east/node1", "--dir", b.bed.Dir())
		b.wantPrinted(said, want...)
	}
	b.apply("east", allow("toEntities: [world]"))
	app.lookUp("udp", server.v4, "api.good.example")
	conn, err := app.dial("tcp", netip.AddrPortFrom(api.v4, 7001), mayTake)
	b.must(err)
	defer conn.Close()
	survives := func(rule string) {
		t.Helper()
		try(rule, "no connection from the last hour would be affected")
		b.apply("east", allow(rule))
		b.must(echo(conn, 100, mayTake))
		b.happen(attempt{app, api, "7001", true})
	}
	survives("toFQDNs: [{matchName: api.good.example}]")
	survives(`toFQDNs: [{matchPattern: "*.good.example"}]`)

	agent := testbed.Victim{Kind: "agent", Cluster: "east", Node: "node1"}
	b.kill(agent)
	b.start(agent)
	b.await("east")
	b.command("east/node1", "clustermesh", "l7", "upgrade")
	survives(`toFQDNs: [{matchPattern: "**.example"}]`)

	const narrower = "toFQDNs: [{matchName: www.good.example}]"
	try(narrower, "cut at egress", api.name)
	b.apply("east", allow(narrower))
	if echo(conn, 100, silence) == nil {
		t.Error("the connection survives a change that denies it")
	}

	// No FQDN rule covers an address that the pod never resolved.
	b.apply("east", allow("toEntities: [world]"))
	b.happen(attempt{app, other, "7001", true})
	const everyName = `toFQDNs: [{matchPattern: "*"}]`
	try(everyName, "cut at egress", other.name)
	b.apply("east", allow(everyName))
	b.happen(attempt{app, api, "7001", true}, attempt{app, other, "7001", false})
}

// A neighbor resolves more addresses than the node can hold, first while the agent is down.
func TestFQDNAddressesSurviveANeighbor(t *testing.T) {
	testenv.Release(t, testenv.Policy)
	t.Parallel()
	b := newPolicyBed(t, testbed.Options{Nodes: 1})
	app := b.party("east/default/app", "node1")
	crawler := b.party("east/default/crawler", "node1")
	server := b.party("east/default/dns", "node1")
	changing := b.party("east/default/cdn", "node1")
	database := b.outsider("east")
	b.nameServer(server, map[string]netip.Addr{"api": database.v4})
	const perResponse = 25
	var last atomic.Uint32
	_, udp := b.listen(changing, 53)
	cdn := &dns.Server{PacketConn: udp, Handler: dns.HandlerFunc(func(w dns.ResponseWriter, query *dns.Msg) {
		response := new(dns.Msg).SetReply(query)
		response.Compress = true
		for range perResponse {
			i := last.Add(1)
			response.Answer = append(response.Answer, &dns.A{
				Hdr: dns.RR_Header{Name: query.Question[0].Name, Rrtype: dns.TypeA, Class: dns.ClassINET},
				A:   net.IPv4(198, 19, byte(i>>8), byte(i)),
			})
		}
		w.WriteMsg(response)
	})}
	go cdn.ActivateAndServe()
	defer cdn.Shutdown()
	const rules = `egress: [{toFQDNs: [{matchPattern: "*.example"}]},
		{toEndpoints: [{}], toPorts: [{ports: [{port: "53"}], rules: {dns: [{matchPattern: "*"}]}}]}]`
	b.apply("east", ciliumAbout("app", rules))
	b.apply("east", ciliumAbout("crawler", rules))
	crawl := func(addresses int) {
		for range addresses / perResponse {
			if code, _ := crawler.lookUp("udp", changing.v4, "cdn.example"); code != "NOERROR" {
				t.Fatalf("after %d addresses: %s", last.Load(), code)
			}
		}
	}
	app.lookUp("udp", server.v4, "api.example")
	conn, err := app.dial("tcp", netip.AddrPortFrom(database.v4, 7001), mayTake)
	b.must(err)
	defer conn.Close()

	agent := testbed.Victim{Kind: "agent", Cluster: "east", Node: "node1"}
	b.kill(agent)
	crawl(100_000)
	b.must(echo(conn, 100, mayTake))
	b.happen(attempt{app, database, "7001", true})

	b.start(agent)
	b.await("east")
	testenv.Succeeds(t, "status names the crawler", func() error {
		crawl(2000)
		status := askAgent(b.mesh, "east/node1", func(c *api.Client) (*api.Status, error) { return c.Status(b.Context()) })
		if problems := fmt.Sprint(status.Problems); !strings.Contains(problems, "fqdn-addresses recently") ||
			!strings.Contains(problems, "default/crawler") {
			return fmt.Errorf("problems: %s", problems)
		}
		return nil
	})
}

const resolverSource = `#include <netdb.h>
int main(int argc, char **argv) { struct addrinfo *a; return getaddrinfo(argv[1], 0, 0, &a) != 0; }`

func TestAllowedNamesResolveWithSearchDomains(t *testing.T) {
	testenv.Release(t, testenv.Policy)
	testenv.Tools(t, "gcc", "musl-gcc")
	t.Parallel()
	b := newPolicyBed(t, testbed.Options{Nodes: 1})
	app := b.party("east/default/app", "node1")
	server := b.party("east/default/dns", "node1")
	b.nameServer(server, map[string]netip.Addr{"api": server.v4, "cart": server.v4, "db": server.v4})
	b.apply("east", withDNS("{matchName: api.good.example}, {matchName: cart.shop.svc.cluster.local}, {matchName: db.corp.example}", ""))
	dir := t.TempDir()
	source := filepath.Join(dir, "resolve.c")
	conf := filepath.Join(dir, "resolv.conf")
	b.must(os.WriteFile(source, []byte(resolverSource), 0o600))
	const search = "search default.svc.cluster.local svc.cluster.local cluster.local corp.example"
	b.must(os.WriteFile(conf, fmt.Appendf(nil, "nameserver %s\n%s\noptions ndots:5\n", server.v4, search), 0o600))
	for _, compiler := range []string{"gcc", "musl-gcc"} {
		resolver := filepath.Join(dir, compiler)
		b.must(exec.Command(compiler, "-o", resolver, source).Run())
		for name, want := range map[string]bool{
			"api.good.example": true, "cart.shop.svc.cluster.local": true, "cart.shop.svc": true, "cart.shop": true, "db": true, "api.bad.example": false,
		} {
			cmd := exec.Command("unshare", "--mount", "sh", "-c", `mount --bind "$0" /etc/resolv.conf && exec "$@"`, conf, resolver, name)
			if err := host.InNS(app.netns, cmd.Run); (err == nil) != want {
				t.Errorf("%s, %s: %v; want it resolved: %v", compiler, name, err, want)
			}
		}
	}
}

func TestCiliumProtocolsAndWarnings(t *testing.T) {
	testenv.Release(t, testenv.Policy)
	t.Parallel()
	b := newPolicyBed(t, testbed.Options{Nodes: 1})
	from := b.party("east/default/from", "node1")
	to := b.party("west/default/to", "node1")
	b.apply("east", ciliumAbout("from", `egress: [{toPorts: [{ports: [{protocol: VRRP}, {port: "7001"}]}],
		toEndpoints: [{matchExpressions: [{key: io.cilium.k8s.policy.cluster, operator: In, values: [east, west, default]}]}]}]`))
	b.wantPrinted(b.await("east").Policies[0].Warning, "cluster=default matches no pod")
	b.want(attempt{from, to, "7001", true}, attempt{from, to, "7002", false})
	for network, within := range map[string]time.Duration{"ip4:112": mayTake, "ip4:47": silence} {
		var receiver net.PacketConn
		var sender net.Conn
		b.must(host.InNS(to.netns, func() (err error) { receiver, err = net.ListenPacket(network, ""); return err }))
		defer receiver.Close()
		b.must(host.InNS(from.netns, func() (err error) { sender, err = net.Dial(network, to.v4.String()); return err }))
		defer sender.Close()
		sender.Write(make([]byte, 32))
		receiver.SetDeadline(time.Now().Add(within))
		if _, _, err := receiver.ReadFrom(make([]byte, 100)); (err == nil) != (within == mayTake) {
			t.Errorf("%s: %v; want only VRRP to arrive", network, err)
		}
	}
}
