package e2e

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"causeway/internal/dev/testenv"
	"causeway/testbed"
)

func TestExposeHostPort(t *testing.T) {
	testenv.Default(t)
	testenv.Tools(t, "curl", "socat", "ss", "ip", "nft")
	parallel(t)
	m := newExposeBed(t, testbed.Options{Nodes: 1})
	m.serveOn(firstHost, ":8080", "west/vm")
	m.serveOn(firstHost, ":8081", "private")
	m.sh(firstHost, "clustermesh service expose default/shop --port 80:8080 --port 80:8080/udp", "(ready)")
	// The peer's Service comes later, with port names and a second family.
	for _, ip := range m.declare(shop, "east") {
		at := netip.AddrPortFrom(addr(ip), 80).String()
		for _, client := range []string{exposeClient, firstHost} {
			m.until(client, curlLine(at), "west/vm")
			m.until(client, "echo datagram | socat -t 0.2 - UDP:"+at, "datagram")
		}
	}
	ip := m.meshIP(firstHost).String()
	m.until(exposeClient, curlLine(ip+":8080"), `"client":"169.254.200.`)
	m.until(exposeClient, curlLine(ip+":8081"), "exit 7.")

	m.sh(firstHost, "clustermesh service unexpose default/shop --grace 0", "unexposed")
	m.awaitBackend(addr(ip), false)
	m.wantWithout("the host", m.sh(firstHost, "ip link; nft list ruleset; clustermesh endpoint list"), "cwx", "forwarders", "shop")
	m.sh(firstHost, "clustermesh service delete default/shop || echo already deleted", "already deleted")
}

// checkExposedPort is the support matrix's check.
func checkExposedPort(m *matrixBed) {
	host := exposeBed{&mesh{T: m.T, bed: m.bed}}
	server := &matrixPod{name: "host"}
	host.serveOn(firstHost, ":9080", server.name)
	host.serveOn(firstHost, ":9081", "private")
	expose := func(name, annotations string) netip.AddrPort {
		at := m.service(name, "app: "+name, annotations)
		host.sh(firstHost, "clustermesh service expose default/"+name+" --port 80:9080", "(ready)")
		return at
	}
	defer host.sh(firstHost, "for s in exposed exposed-l7; do clustermesh service unexpose default/$s --grace 0; done")
	for _, at := range []netip.AddrPort{expose("exposed", ""), expose("exposed-l7", "service.cilium.io/lb-l7: enabled")} {
		m.await("the host responds to the peer", func() error { return m.reaches(m.client, at, server) })
	}
	ip, err := m.platform.clusterIP(m.Context(), "west", "exposed")
	m.must(err)
	m.await("the host responds to its cluster", func() error { return m.reaches(m.backends[2], netip.AddrPortFrom(ip, 80), server) })

	endpoint := &matrixPod{cluster: "west", name: "exposed-node1", ip: m.client.ip} // for the family
	m.must(m.reaches(m.client, m.address(m.client, endpoint, 9080), server))
	if err := m.reaches(m.client, m.address(m.client, endpoint, 9081), server); !errors.Is(err, syscall.ECONNREFUSED) {
		m.Errorf("a port that is not exposed: %v", err)
	}
}

// nginx on two hosts and in pods backs one Service.
func TestExposedNginx(t *testing.T) {
	testenv.Release(t, testenv.Hosts)
	testenv.Measures(t)
	testenv.Tools(t, "nginx", "curl", "ss")
	parallel(t)
	m := newExposeBed(t, testbed.Options{})
	annotate := func(m exposeBed, annotations string) string {
		return m.declare(strings.Replace(shop, `"true"}`, `"true", `+annotations+"}", 1), "east")[0]
	}
	weigh := func(m exposeBed, hosts int) {
		annotate(m, fmt.Sprintf(`causeway.io/clusters: "west=%d,east=%d"`, hosts, 100-hosts))
		m.eventually(fmt.Sprint("the hosts get ", hosts, "%"), func() string {
			r, err := m.load(m.Context(), "east", 200, time.Second)
			m.inject(err)
			if share := 100 * r.By["west"] / max(r.Requests, 1); share < hosts-10 || share > hosts+10 ||
				(hosts%100 == 0 && len(r.By) > 1) || (hosts == 100 && len(r.Servers) != 2) {
				return fmt.Sprint(r.Servers, r.Errors)
			}
			return ""
		})
	}
	m.shop = "http://" + annotate(m, `causeway.io/clusters: "west=100,east=0"`) + "/"
	const expose = "clustermesh service expose default/shop --port 8080 --health-http /"
	startNginx := func(host string) func(syscall.Signal) { return m.daemon(host, ":8080", m.nginx(host)) }
	signal := startNginx(firstHost)
	startNginx(secondHost)
	for _, node := range []string{"node1", "node2"} {
		m.sh("west/"+node, expose, "80/TCP", "(ready)")
		m.pod(testbed.PodSpec{
			Cluster: "east", Node: node, Name: "nginx-" + node, Labels: map[string]string{"app": "shop"}, ReadyPort: 8080,
			Command: strings.Fields(m.nginx("east/" + node)),
		})
	}
	first := m.meshIP(firstHost)
	weigh(m, 100)

	m.step("weights", func(m exposeBed) {
		r := m.during("east", 100, func() {
			for _, hosts := range []int{75, 50, 25, 0} {
				weigh(m, hosts)
			}
		})
		m.wantAll(r, nil, "east", "west")
		m.Logf("%d requests, %d failed: %v", r.Requests, r.Failed, r.By)
	})
	m.step("L7", func(m exposeBed) {
		annotate(m, `service.cilium.io/lb-l7: enabled`)
		m.eventually("one connection reaches all four", func() string {
			out, _ := run(m.T, m.bed, exposeClient, append([]string{"curl", "-sm5"}, slices.Repeat([]string{m.shop}, 40)...)...)
			if slices.ContainsFunc([]string{firstHost, secondHost, "east/node1", "east/node2"},
				func(name string) bool { return !strings.Contains(out, name) }) {
				return "responses: " + out
			}
			return ""
		})
	})
	weigh(m, 100)
	m.step("without the agent and etcd", func(m exposeBed) {
		use := m.idleConnection(m.bed.Internals().PodNS("east", "client"), first)
		victims := []testbed.Victim{{Kind: "agent", Cluster: "west", Node: "node1"}, {Kind: "kvstore", Cluster: "west"}}
		m.wantAll(m.during("east", 50, func() {
			for _, v := range victims {
				m.kill(v)
			}
			use()
			m.until(exposeClient, curlLine(first.String()+":8080"), firstHost)
			for _, v := range slices.Backward(victims) {
				m.start(v)
			}
			m.sh(firstHost, expose, "(ready)")
		}), nil, "west")
		use()
	})
	m.step("drain and unexpose", func(m exposeBed) {
		ip := m.meshIP(secondHost)
		m.wantAll(m.during("east", 50, func() {
			m.sh(secondHost, "clustermesh drain")
			m.awaitBackend(ip, false)
			m.sh(secondHost, "clustermesh drain --undo")
			m.awaitBackend(ip, true)
			end := m.keepConnection("east", "client", ip)
			m.sh(secondHost, "timeout 5 clustermesh service unexpose default/shop --grace 10m || clustermesh service exposed", "terminating")
			m.awaitBackend(ip, false)
			if _, err := end(); err != nil {
				m.Errorf("the open connection: %v", err)
			}
			m.until(secondHost, "clustermesh service exposed -o json", "[]")
			m.sh(secondHost, expose, "(ready)")
		}), nil, "west")
	})

	leaves := func(what string, ip netip.Addr, within time.Duration, fault func()) {
		m.awaitBackend(ip, true)
		began := time.Now()
		fault()
		m.awaitBackend(ip, false)
		promiseWithin(t, what+" leaves its Service", time.Since(began), within)
		r, err := m.load(t.Context(), "east", 50, time.Second)
		m.wantAll(r, err, "west")
	}
	leaves("a hung nginx", first, 5*time.Second, func() { signal(syscall.SIGSTOP) })
	signal(syscall.SIGCONT)
	leaves("a stopped nginx", first, 5*time.Second, func() { signal(syscall.SIGTERM) })
	m.until(firstHost, "clustermesh status --verbose", "nothing listens on port 8080/TCP")

	m.inject(m.bed.Nodes().Reboot(t.Context(), "west", "node1"))
	startNginx(firstHost)
	weigh(m, 100)
	leaves("a dead VM", m.meshIP(secondHost), 2*time.Second, func() { m.kill(testbed.Victim{Kind: "node", Cluster: "west", Node: "node2"}) })
}

const exposedPolicy = `apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: data}
spec:
  podSelector: {matchLabels: {tier: data}}
  ingress:
  - from: [{podSelector: {matchLabels: {app: client, io.cilium.k8s.policy.cluster: east}}}]
    ports: [{port: 8080}]
`

// The clusters have the same CIDRs, and the server listens only on 127.0.0.1.
func TestExposedServerAccess(t *testing.T) {
	testenv.Release(t, testenv.Hosts)
	testenv.Tools(t, "curl", "socat", "ss", "ip", "nft", "iptables")
	parallel(t)
	m := newExposeBed(t, testbed.Options{Nodes: 1, SameRanges: true})
	declare := func(name string) string {
		return m.declare(strings.NewReplacer("shop", name, "PreferDualStack", "SingleStack").Replace(shop), "east")[0]
	}
	ip := declare("shop")
	fetch := curlLine(ip)
	const unspecified = "clustermesh service expose default/shop --port 8080 --port 8080/udp"
	const expose = unspecified + " --address 127.0.0.1"
	m.serveOn(firstHost, "127.0.0.1:8080", "west/vm")
	m.sh(firstHost, "! "+unspecified, "RabbitMQ", "--address 127.0.0.1")
	m.Log(m.sh(firstHost, expose+"; clustermesh service exposed", "127.0.0.1:8080", "(ready)", "remote clients"))
	m.until(exposeClient, fetch, `"client":"169.254.200.`)
	m.until(exposeClient, "echo datagram | socat -t 0.2 - UDP:"+ip+":80", "datagram")

	m.step("flows and troubleshoot", func(m exposeBed) {
		m.observed(firstHost, "--to-pod default/shop-node1", `client.*shop-node1`)
		m.Log(m.sh("east/node1", "clustermesh troubleshoot service/default/shop"))
	})
	m.step("bad input", func(m exposeBed) {
		const state = "clustermesh service exposed -o json"
		before := m.sh(firstHost, state)
		m.sh(firstHost, "! clustermesh service expose default/shop --port 22", "--port 80:22")
		m.sh(firstHost, "! "+unspecified+" --address "+m.clusterState("east").Nodes[0].Address.String(), "not this host's")
		m.sh(firstHost, `! echo '[{service: a/new, ports: [{port: 1}]}, {service: a/b}]' | clustermesh service expose -f - --prune`, "no port")
		m.sh(firstHost, state, before)
		m.wantWithout("the Services", m.sh(firstHost, "clustermesh service list"), "a/new")
	})
	m.step("a stopped proxy does not reveal localhost", func(m exposeBed) {
		fetch := curlLine(declare("admin"))
		const expose = "clustermesh service expose default/admin --port 80:9090"
		m.serveOn(firstHost, "127.0.0.1:9090", "unprotected")
		signal := m.serveOn(firstHost, m.clusterState("west").Nodes[0].Address.String()+":9090", "proxy")
		m.sh(firstHost, expose, "(ready)")
		m.until(exposeClient, fetch, `"proxy"`)
		signal(syscall.SIGKILL)
		m.sh(firstHost, expose, "(not-ready)", "--address 127.0.0.1")
		m.until(exposeClient, fetch, "exit 7.")
		m.until("east/node1", "clustermesh troubleshoot service/default/admin", "clustermesh service exposed")
	})
	m.step("a file removes ports and services", func(m exposeBed) {
		conn, err := m.dialAt(m.Context(), exposeClient, netip.AddrPortFrom(addr(ip), 80))
		m.inject(err)
		defer conn.Close()
		m.sh(firstHost, `echo '[{service: default/shop, ports: [{port: 8080, protocol: UDP}], addresses: [127.0.0.1]}]' |
			clustermesh service expose -f - --prune`, "default/admin unexposed")
		m.inject(conn.SetDeadline(time.Now().Add(mayTake)))
		fmt.Fprint(conn, "GET / HTTP/1.0\r\n\r\n")
		if _, err := conn.Read(make([]byte, 1)); err == nil {
			m.Error("an open connection still reaches the removed port")
		}
	})
	m.sh(firstHost, expose)
	m.step("host firewalls", func(m exposeBed) {
		m.sh(firstHost, `iptables -A INPUT ! -i cwx1 -j ACCEPT; iptables -P INPUT DROP`)
		m.until(exposeClient, fetch, "west/vm")
		m.sh(firstHost, "iptables -S INPUT", "-i cwx+")
		m.sh(firstHost, `nft 'add table inet mine; add chain inet mine in { type filter hook input priority 0; }; add rule inet mine in tcp dport 8080 drop'`)
		m.until(firstHost, "clustermesh status --verbose", "firewall accepts the interfaces cwx*")
		m.sh(firstHost, "nft flush ruleset; ip link del cwx1")
		m.until(exposeClient, fetch, "west/vm")
	})
	m.step("policy by label", func(m exposeBed) {
		m.idlePod("other")
		m.sh(firstHost, "echo '"+exposedPolicy+"' | clustermesh policy apply -f -")
		m.until("east/pod:other", fetch, "west/vm")
		m.sh(firstHost, expose+" --label tier=data", "(ready)")
		m.until("east/pod:other", fetch, "exit 28.")
		m.until(exposeClient, fetch, "west/vm")
	})
	m.step("health without etcd", func(m exposeBed) {
		fetch := curlLine(declare("late"))
		m.sh(firstHost, "clustermesh service expose default/late --port 80:9091", "(not-ready)", "start the server")
		m.until("east/node1", "clustermesh service list late -o json", `"west"`)
		etcd := testbed.Victim{Kind: "kvstore", Cluster: "west"}
		m.kill(etcd)
		defer m.start(etcd)
		m.serveOn(firstHost, ":9091", "latecomer")
		m.until(exposeClient, fetch, "latecomer")
	})
	m.step("scope", func(m exposeBed) {
		m.sh(firstHost, "clustermesh service unexpose default/late --grace 0")
		direct := curlLine(m.aliasIn("east", "west", m.meshIP(firstHost)).String() + ":8080")
		m.until(exposeClient, direct, "west/vm")
		m.until(firstHost, "clustermesh peers set-scope east --export other --import all && echo changed.", "changed.")
		m.until(exposeClient, fetch, "exit 7.")
		m.until(exposeClient, direct, "exit 28.")
	})
}
