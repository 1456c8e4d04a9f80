package e2e

import (
	"bytes"
	"context"
	"fmt"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/miekg/dns"

	"causeway/agent"
	"causeway/internal/companion"
	"causeway/internal/dev/testenv"
	"causeway/lb/globaldns"
	"causeway/testbed"
	"causeway/testbed/internal/host"
	"causeway/testbed/internal/plan"
)

const (
	publicZone = "global.example.com"
	publicName = "shop." + publicZone
	publicTTL  = 2 * time.Second
)

// publicService is not global, so peers learn of its backends only from global DNS.
const publicService = `apiVersion: v1
kind: Service
metadata:
  name: shop
  annotations: {causeway.io/clusters: "east=90,west=10"}
spec:
  selector: {app: shop}
  ports: [{name: http, port: 80, targetPort: 8080}]
`

// publicGateway takes an address. Names under its wildcard get past a resolver's cache.
const publicGateway = `apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata:
  name: web
  annotations: {causeway.io/global-dns: "true"}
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
  hostnames: [shop.global.example.com, "*.apps.global.example.com"]
  rules: [{backendRefs: [{name: shop, port: 80}]}]
`

// publicBed is clusters of one node that serve publicName. External clients are in
// the namespace of the last cluster's etcd.
type publicBed struct {
	policyBed
	outside string
	// gateways and servers are each cluster's public address and name server.
	gateways, servers map[string]netip.Addr
	// dir has the files of BIND and Unbound, and fetched counts the wildcard names used.
	dir     string
	fetched int
	named   *os.Process
}

func newPublicBed(t *testing.T, cfg agent.GlobalDNSConfig, clusters ...string) *publicBed {
	cfg.Zones, cfg.TTL = []string{publicZone}, publicTTL.String()
	b := &publicBed{
		policyBed: newPolicyBed(t, testbed.Options{Clusters: clusters, Nodes: 1, GlobalDNS: cfg}),
		gateways:  map[string]netip.Addr{}, servers: map[string]netip.Addr{}, dir: t.TempDir(),
	}
	for _, cluster := range clusters {
		b.outside = b.bed.Internals().KVStoreNS(cluster)
		b.server(cluster, "node1", "shop")
		_, err := b.agent(cluster).ApplyServices(t.Context(), []byte(publicService))
		b.must(err)
		b.serveName(cluster)
	}
	return b
}

// serveName applies publicGateway, at an unused address.
func (b *publicBed) serveName(cluster string) {
	b.servers[cluster] = b.clusterState(cluster).Nodes[0].Address
	unused := b.servers[cluster].As4()
	unused[3] = 200
	b.gateways[cluster] = netip.AddrFrom4(unused)
	b.command(cluster+"/node1", "sh", "-c", `printf %s "$0" | clustermesh gateway apply -f -`,
		fmt.Sprintf(publicGateway, b.gateways[cluster]))
}

// resolve queries a cluster's server from its own network, and returns the
// address or the error.
func (b *publicBed) resolve(cluster, network, name string) string {
	neighbor := &party{netns: b.bed.Internals().KVStoreNS(cluster)}
	conn, err := neighbor.dial(network, netip.AddrPortFrom(b.servers[cluster], 53), time.Second)
	if err != nil {
		return err.Error()
	}
	defer conn.Close()
	reply, _, err := new(dns.Client).ExchangeWithConn(new(dns.Msg).SetQuestion(name+".", dns.TypeA), &dns.Conn{Conn: conn})
	switch {
	case err != nil:
		return err.Error()
	case len(reply.Answer) == 0:
		return dns.RcodeToString[reply.Rcode]
	}
	return dns.Field(reply.Answer[0], 1)
}

// awaitAnswer waits until a cluster's server responds with want, over UDP and TCP.
func (b *publicBed) awaitAnswer(when, cluster, name string, want any) {
	b.Helper()
	for _, network := range []string{"udp", "tcp"} {
		b.eventually(when+", "+name+" at "+cluster+" over "+network, func() string {
			if got := b.resolve(cluster, network, name); got != fmt.Sprint(want) {
				return fmt.Sprintf("got %s, want %v\n%s", got, want, b.describe(cluster))
			}
			return ""
		})
	}
}

// describe returns what a cluster's agent and server report.
func (b *publicBed) describe(cluster string) string {
	client := b.bed.Client(cluster, "node1")
	defer client.Close()
	names, err := client.GlobalDNS(b.Context())
	log, _ := os.ReadFile(b.stateFile(cluster, "node1", "dns", "dns-server.log"))
	return fmt.Sprintf("%+v, %v\n%s", names, err, log)
}

func (b *publicBed) serverPID(cluster string) int {
	b.Helper()
	pid, err := companion.Serving(globaldns.Socket(b.stateFile(cluster, "node1", "dns")))
	b.must(err)
	return pid
}

func TestGlobalDNSOutlivesAgentAndEtcd(t *testing.T) {
	testenv.Default(t)
	b := newPublicBed(t, agent.GlobalDNSConfig{}, "east")
	address := b.gateways["east"]
	b.awaitAnswer("at first", "east", publicName, address)
	b.awaitAnswer("at first", "east", "east.ns."+publicZone, b.servers["east"])
	b.awaitAnswer("at first", "east", "example.com", "REFUSED")

	pid := b.serverPID("east")
	status, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid))
	b.must(err)
	for _, want := range []string{"Uid:\t64734\t64734\t64734\t64734\n", "CapBnd:\t0000000000000000\n", "NoNewPrivs:\t1"} {
		if !bytes.Contains(status, []byte(want)) {
			t.Errorf("the server's status lacks %q:\n%s", want, status)
		}
	}

	eastAgent := testbed.Victim{Kind: "agent", Cluster: "east", Node: "node1"}
	etcd := testbed.Victim{Kind: "kvstore", Cluster: "east"}
	b.kill(eastAgent)
	b.kill(etcd)
	b.awaitAnswer("without the agent and etcd", "east", publicName, address)
	b.start(etcd)
	b.start(eastAgent)
	b.eventually("the new agent reports the server's metrics", func() string {
		var metrics strings.Builder
		if err := b.agent("east").Metrics(t.Context(), &metrics); err != nil {
			return err.Error()
		}
		if !strings.Contains(metrics.String(), "\ncauseway_global_dns_server_up 1\n") {
			return b.describe("east")
		}
		return ""
	})
	if now := b.serverPID("east"); now != pid {
		t.Fatalf("the agent's restart replaced the server %d with %d", pid, now)
	}

	b.kill(etcd)
	b.must(syscall.Kill(pid, syscall.SIGKILL))
	b.eventually("the server is replaced", func() string {
		if now, err := companion.Serving(globaldns.Socket(b.stateFile("east", "node1", "dns"))); now == 0 || now == pid {
			return fmt.Sprintf("its PID is %d, %v\n%s", now, err, b.describe("east"))
		}
		return ""
	})
	b.awaitAnswer("after a crash without etcd", "east", publicName, address)
}

// BIND is the root and the parent zone, so that Unbound needs no other server.
// Unbound keeps its default for use-caps-for-id: with that option, timeouts make it
// wait for every server of the zone, including the dead one.
const (
	namedConfig = `options {
  directory "%[1]s"; pid-file none; session-keyfile none; recursion no; notify no; dnssec-validation no;
  listen-on { %[2]s; }; listen-on-v6 { none; };
};
controls { };
zone "." { type primary; file "root.zone"; };
zone "example.com" { type primary; file "parent.zone"; };
`
	zoneApex = `$TTL 3600
@ SOA ns.example.com. hostmaster.example.com. 1 7200 1800 1209600 5
@ NS ns.example.com.
ns.example.com. A %s
`
	unboundConfig = `server:
  directory: "%[1]s"
  root-hints: "%[1]s/root.hints"
  interface: 127.0.0.1
  interface: %[2]s@5353
  access-control: 0.0.0.0/0 allow
  module-config: "iterator"
  qname-minimisation: yes
  qname-minimisation-strict: yes
  harden-below-nxdomain: yes
  do-ip6: no
  username: ""
  chroot: ""
  pidfile: ""
  use-syslog: no
  log-servfail: yes
`
)

// delegate runs BIND with the given records in the parent zone, and Unbound.
func (b *publicBed) delegate(at netip.Addr, records string) {
	apex := fmt.Sprintf(zoneApex, at)
	for name, text := range map[string]string{
		"named.conf": fmt.Sprintf(namedConfig, b.dir, at), "unbound.conf": fmt.Sprintf(unboundConfig, b.dir, at),
		"root.zone": apex + "example.com. NS ns.example.com.\n", "parent.zone": apex + records,
		"root.hints":  fmt.Sprintf(". 3600 NS ns.example.com.\nns.example.com. 3600 A %s\n", at),
		"resolv.conf": "nameserver 127.0.0.1\n",
	} {
		b.must(os.WriteFile(filepath.Join(b.dir, name), []byte(text), 0o600))
	}
	// Unbound would avoid a server that was not up for its first query.
	b.named = b.daemon(netip.AddrPortFrom(at, 53), "named", "-g", "-4", "-n", "1", "-c", filepath.Join(b.dir, "named.conf"))
	b.daemon(netip.AddrPortFrom(at, 5353), "unbound", "-d", "-c", filepath.Join(b.dir, "unbound.conf"))
}

// editParent replaces the records that delegate added.
func (b *publicBed) editParent(at netip.Addr, records string) {
	b.Helper()
	b.must(os.WriteFile(filepath.Join(b.dir, "parent.zone"), []byte(fmt.Sprintf(zoneApex, at)+records), 0o600))
	b.must(b.named.Signal(syscall.SIGHUP))
}

// wantCheck waits until west's check of the delegation has an exit code and a text.
func (b *publicBed) wantCheck(code int, text string) {
	b.Helper()
	b.eventually(fmt.Sprintf("global-dns check exits with %d and prints %q", code, text), func() string {
		out, got := run(b.T, b.bed, "west/node1", "clustermesh", "global-dns", "check")
		if got != code || !strings.Contains(out, text) {
			return fmt.Sprintf("exit code %d:\n%s", got, out)
		}
		b.Logf("global-dns check:\n%s", out)
		return ""
	})
}

func (b *publicBed) wantStatus(text string) {
	b.Helper()
	b.eventually(fmt.Sprintf("west's status has %q", text), func() string {
		if out, _ := run(b.T, b.bed, "west/node1", "clustermesh", "status", "--verbose"); !strings.Contains(out, text) {
			return "it is:\n" + out
		}
		return ""
	})
}

// daemon runs a DNS server outside the clusters, and waits until it has the parent zone.
func (b *publicBed) daemon(at netip.AddrPort, program string, args ...string) *os.Process {
	b.Helper()
	var log bytes.Buffer
	cmd := exec.CommandContext(b.Context(), program, args...)
	cmd.Stdout = &log
	cmd.Stderr = &log
	b.must(host.InNS(b.outside, cmd.Start))
	b.Cleanup(func() {
		_ = cmd.Wait()
		if b.Failed() {
			b.Logf("%s:\n%s", program, log.Bytes()[max(0, log.Len()-4000):])
		}
	})
	b.eventually(program+" responds", func() string {
		conn, err := (&party{netns: b.outside}).dial("tcp", at, time.Second)
		if err != nil {
			return err.Error()
		}
		defer conn.Close()
		query := new(dns.Msg).SetQuestion("example.com.", dns.TypeSOA)
		if reply, _, err := new(dns.Client).ExchangeWithConn(query, &dns.Conn{Conn: conn}); err != nil || len(reply.Answer) == 0 {
			return fmt.Sprint(reply, err)
		}
		return ""
	})
	return cmd.Process
}

// fetch has curl get publicName and n new wildcard names through Unbound. It counts
// the successes by cluster, and stops at the first failure.
func (b *publicBed) fetch(n int) (reached map[string]int, output string) {
	const script = `mount --bind "$0" /etc/resolv.conf && exec curl -q -4 -sS --noproxy '*' --fail-early ` +
		`--connect-timeout "$1" -w '\nfrom %{remote_ip} %{http_code}\n' "$2" "$3"`
	// Few requests measure a failover, which a long wait for a dead cluster would blur.
	timeout := "1"
	if n > 10 {
		timeout = "20"
	}
	ctx, cancel := context.WithTimeout(b.Context(), time.Minute)
	defer cancel()
	cmd := exec.CommandContext(ctx, "unshare", "--mount", "sh", "-c", script, filepath.Join(b.dir, "resolv.conf"), timeout,
		"http://"+publicName+"/status/204",
		fmt.Sprintf("http://n[%d-%d].apps.%s/status/204", b.fetched+1, b.fetched+n, publicZone))
	b.fetched += n
	var out bytes.Buffer
	cmd.Stdout = &out
	cmd.Stderr = &out
	b.must(host.InNS(b.outside, cmd.Start))
	err := cmd.Wait()
	reached = map[string]int{}
	for cluster, address := range b.gateways {
		reached[cluster] = strings.Count(out.String(), fmt.Sprintf("from %s 204\n", address))
	}
	return reached, fmt.Sprintf("curl reached %v, %v; its last output:\n%s", reached, err, out.Bytes()[max(0, out.Len()-400):])
}

// wantSplit waits until both servers know both clusters, and then measures the shares.
func (b *publicBed) wantSplit(when string) {
	b.Helper()
	for cluster := range b.servers {
		b.awaitAnswer(when, cluster, publicName, b.gateways["east"])
		b.awaitAnswer(when, cluster, publicName, b.gateways["west"])
	}
	b.eventually(when+", curl reaches the clusters at 90/10", func() string {
		reached, output := b.fetch(99)
		if reached["east"]+reached["west"] != 100 || reached["west"] < 5 || reached["west"] > 15 {
			return output + b.describe("west")
		}
		b.Logf("%s, 100 requests reach %v", when, reached)
		return ""
	})
}

// wantOnlyWest measures how long after a fault curl still goes to east.
func (b *publicBed) wantOnlyWest(fault string, inject func()) {
	b.Helper()
	// The worst case is a resolver that has only just cached east's address.
	b.eventually("the resolver caches east", func() string {
		conn, err := (&party{netns: b.outside}).dial("udp", netip.MustParseAddrPort("127.0.0.1:53"), time.Second)
		if err != nil {
			return err.Error()
		}
		defer conn.Close()
		query := new(dns.Msg).SetQuestion(publicName+".", dns.TypeA)
		reply, _, err := new(dns.Client).ExchangeWithConn(query, &dns.Conn{Conn: conn})
		if err != nil || len(reply.Answer) == 0 || dns.Field(reply.Answer[0], 1) != b.gateways["east"].String() ||
			time.Duration(reply.Answer[0].Header().Ttl)*time.Second != publicTTL {
			return fmt.Sprint(reply, err)
		}
		return ""
	})
	began := time.Now()
	inject()
	b.wantAnswers("after "+fault, "west", "west")
	promiseWithin(b.T, "DNS answers follow "+fault, time.Since(began), 5*time.Second)
	var took time.Duration
	b.eventually("after "+fault+", curl reaches only west", func() string {
		took = time.Since(began)
		if reached, output := b.fetch(9); reached["west"] != 10 {
			return output + b.describe("west")
		}
		return ""
	})
	promiseWithin(b.T, "external clients follow "+fault, took, 5*time.Second+publicTTL)
	if reached, output := b.fetch(49); reached["west"] != 50 {
		b.Fatalf("after %s: %s%s", fault, output, b.describe("west"))
	}
}

func TestGlobalDNSWithBINDAndUnbound(t *testing.T) {
	testenv.Release(t, testenv.Gateway)
	testenv.Measures(t)
	testenv.Tools(t, "named", "unbound", "curl", "unshare")
	parallel(t)
	outside := netip.AddrFrom4([4]byte{172, 29, 2, plan.HostKVStore}) // west's etcd
	resolver := net.JoinHostPort(outside.String(), "5353")
	b := newPublicBed(t, agent.GlobalDNSConfig{Resolvers: []string{resolver}}, "east", "west")
	var records string
	b.eventually("the NS records name both clusters", func() string {
		records, _ = run(t, b.bed, "east/node1", "clustermesh", "global-dns", "records")
		if strings.Count(records, " IN NS ") != 2 {
			return records + b.describe("east")
		}
		return ""
	})
	t.Logf("global-dns records:\n%s", records)
	b.delegate(outside, records)
	b.wantSplit("at first")
	t.Logf("global-dns list:\n%s", b.command("east/node1", "clustermesh", "global-dns", "list"))
	b.wantCheck(0, publicZone+": ok")
	b.wantStatus(publicZone + " (delegation ok)")

	east := b.servers["east"].String()
	for _, mistake := range []struct{ records, want string }{
		{"", "broken, according to ns.example.com"},
		{strings.Replace(records, "NS east.ns", "NS west.ns", 1), "lacks the NS record east.ns." + publicZone},
		{strings.Replace(records, east+"\n", outside.String()+"\n", 1), "but cluster east has [" + east},
	} {
		b.editParent(outside, mistake.records)
		b.wantCheck(1, mistake.want)
		b.wantStatus("the delegation of " + publicZone + " is")
	}
	b.editParent(outside, records)
	b.wantCheck(0, publicZone+": ok")

	drain := func(on bool) {
		_, err := b.agent("east").DrainCluster(t.Context(), "east", on)
		b.must(err)
	}
	b.wantOnlyWest("a drain", func() { drain(true) })
	drain(false)
	b.wantSplit("after the drain")

	b.wantOnlyWest("the loss of the last backend", func() {
		_, err := b.bed.DeletePod(t.Context(), "east", "shop", 0)
		b.must(err)
	})
	b.server("east", "node1", "shop-2")
	b.wantSplit("with a new backend")

	b.wantOnlyWest("a cluster's death", func() { b.kill(testbed.Victim{Kind: "cluster", Cluster: "east"}) })

	// West is drained and east is dead, so no cluster is fit.
	_, err := b.agent("west").DrainCluster(t.Context(), "west", true)
	b.must(err)
	b.eventually("west knows that it is drained", func() string {
		if said := b.describe("west"); !strings.Contains(said, "State:drained") {
			return said
		}
		return ""
	})
	if reached, output := b.fetch(19); reached["west"] != 20 {
		t.Errorf("with no fit cluster: %s%s", output, b.describe("west"))
	}
}
