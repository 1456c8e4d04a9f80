package e2e

import (
	"fmt"
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/miekg/dns"

	"causeway/agent"
	"causeway/internal/dev/testenv"
	"causeway/testbed"
)

func TestOnePodCannotUseUpTheProxy(t *testing.T) {
	testenv.Release(t, testenv.L7)
	t.Parallel()
	const node = "east/node1"
	b := newPolicyBed(t, testbed.Options{Nodes: 1})
	app := b.party("east/default/app", "node1")
	neighbor := b.party("east/default/neighbor", "node1")
	shop := b.web(b.party("east/default/shop", "node1"))
	dead := b.party("east/default/dead", "node1")
	b.nameServer(shop, map[string]netip.Addr{"api": shop.v4})
	b.listen(dead, 53)
	// That allows about 6,500 sockets and 2,400 queries.
	b.configureUnhealthy("east", func(c *agent.Config) { c.Companions.Memory = 256 })
	b.waitPrinted(node, "does not enforce companions.memory", "status", "--verbose")
	b.apply("east", withDNS(`{matchPattern: "*"}`, `toEndpoints: [{}], toPorts: [{ports: [{port: "8080"}]}]`))
	b.apply("east", ciliumAbout("shop", `ingress: [{toPorts: [{ports: [{port: "53"}]}]},
		{toPorts: [{ports: [{port: "8080"}], rules: {http: [{method: GET}]}}]}]`))
	// exhaust repeats use until status blames the pod.
	exhaust := func(resource string, use func()) {
		t.Helper()
		b.eventually(resource+" is exhausted", func() string {
			for range 500 {
				use()
			}
			status := strings.Join(strings.Fields(b.statusText(node)), " ")
			_, problem, _ := strings.Cut(status, resource+" recently")
			problem, _, _ = strings.Cut(problem, "at the limit")
			if !strings.Contains(problem, "default/app") {
				return status
			}
			return ""
		})
	}
	web := netip.AddrPortFrom(shop.v4, 8080)
	unanswered := netip.AddrPortFrom(dead.v4, 53)
	quiet, err := neighbor.dial("tcp", web, mayTake)
	b.must(err)
	defer quiet.Close()

	queries, err := app.dial("udp", unanswered, mayTake)
	b.must(err)
	defer queries.Close()
	exhaust("dns-queries", func() {
		b.must((&dns.Conn{Conn: queries}).WriteMsg(new(dns.Msg).SetQuestion("dead.example.", dns.TypeA)))
	})
	for _, network := range []string{"udp", "tcp"} {
		got, _ := app.lookUp(network, shop.v4, "api.example")
		b.is(got, "NOERROR")
	}
	b.observed(node, "--verdict dropped", "too many pending DNS queries")

	leak := func(to netip.AddrPort) {
		if conn, err := app.dial("tcp", to, mayTake); err == nil {
			t.Cleanup(func() { conn.Close() })
		}
	}
	exhaust("proxy-connections", func() { leak(web) })
	for range 3500 { // These are never idle, so they replace the others and are then rejected.
		leak(unanswered)
	}
	b.observed(node, "--verdict dropped", "proxy connection limit")
	b.is(b.browser(neighbor, web, false)("GET", "http://shop/", "")[:3], "200")
	quiet.SetDeadline(time.Now().Add(mayTake))
	fmt.Fprint(quiet, "GET / HTTP/1.1\r\nHost: shop\r\n\r\n")
	var version, code string
	fmt.Fscan(quiet, &version, &code)
	b.is(code, "200")

	for _, kind := range []string{"proxy", "wireguard"} {
		if kind == "wireguard" && len(mustWireGuard(b.mesh, "east", "node1")) == 0 {
			continue // It runs in the kernel.
		}
		b.eventually("status reports the restarts of "+kind, func() string {
			status := b.statusText(node)
			if strings.Contains(status, "the "+kind+" process keeps failing") {
				return ""
			}
			if !strings.Contains(status, "does not run") {
				_ = b.bed.Kill(t.Context(), testbed.Victim{Kind: kind, Cluster: "east", Node: "node1"}) // It may be down.
			}
			return status
		})
	}
}
