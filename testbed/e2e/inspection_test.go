package e2e

import (
	"bufio"
	"bytes"
	"fmt"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"causeway/internal/dev/testenv"
	"causeway/observe/api"
	"causeway/observe/flow"
	"causeway/testbed"
)

const (
	inspectedName = "api.good.example"
	// The origin at goodPort has a certificate from the policy's CA.
	goodPort, badPort = 8443, 9443
	inspectedRules    = `originatingTLS: {secret: {name: origin-ca}}, ports: [{port: "8443"}, {port: "9443"}],
  rules: {http: [{method: GET, path: /open}, {path: /grpc.health.v1.Health/Check},
    {path: /token, headerMatches: [{name: Authorization, secret: {name: token}, mismatch: REPLACE}]}]}`
	inspectAnnotation = `annotations: {causeway.io/tls-inspection: "true"}`
)

// inspectionPolicy inspects one name, and passes others at the same address.
func inspectionPolicy(metadata, terminating string) string {
	return written("CiliumNetworkPolicy", "app, "+metadata, `endpointSelector: {matchLabels: {app: app}}, egress: [
  {toEndpoints: [{}], toPorts: [{ports: [{port: "53"}], rules: {dns: [{matchPattern: "*"}]}}]},
  {toFQDNs: [{matchName: `+inspectedName+`}], toPorts: [{`+terminating+inspectedRules+`}]},
  {toEntities: [world], toPorts: [{ports: [{port: "8443"}], serverNames: ["*"]}]}]`)
}

func TestTLSInspection(t *testing.T) {
	testenv.Release(t, testenv.Policy)
	testenv.Tools(t, "curl", "python3", "node")
	t.Parallel()
	p := newPolicyBed(t, testbed.Options{Clusters: []string{"east"}, Nodes: 1})
	b := flowBed{policyBed: p, client: p.party("east/default/app", "node1"), dns: p.party("east/default/dns", "node1"), outside: p.outsider("east")}
	b.nameServer(b.dns, map[string]netip.Addr{"api": b.outside.v4, "www": b.outside.v4})
	later := time.Now().Add(time.Hour)
	origin := newSignedPair(t, later, inspectedName, "www.good.example")
	own := newSignedPair(t, later, inspectedName)
	serveOrigin(t, b.outside.netns, goodPort, origin)
	serveOrigin(t, b.outside.netns, badPort, newSignedPair(t, later, inspectedName))
	b.apply("east", secretWith("origin-ca", "ca.crt", origin.ca), secretWith("token", "value", "Bearer s3cret"), own.secret("pair"))
	const ciliumFields = "terminatingTLS: {secret: {name: pair}}, "
	start := func(b flowBed, manifest, ca string) httpsClient {
		b.apply("east", manifest)
		b.eventually("the DNS proxy", func() string {
			code, _ := b.client.lookUp("udp", b.dns.v4, inspectedName)
			return strings.TrimPrefix(code, "NOERROR")
		})
		return httpsClient{b.T, b.client, b.outside.at(goodPort), inspectedName, ca}
	}

	b.part("Cilium's fields", func(b flowBed) { b.wantInspected(start(b, inspectionPolicy("", ciliumFields), own.ca), origin) })
	b.part("annotation", func(b flowBed) {
		bundle := b.command("east/node1", "clustermesh", "policy", "ca")
		b.wantInspected(start(b, inspectionPolicy(inspectAnnotation, ""), bundle), origin)
	})
	b.part("shared address", func(b flowBed) {
		c := start(b, written("CiliumNetworkPolicy", "app", `endpointSelector: {matchLabels: {app: app}}, egress: [
  {toEndpoints: [{}], toPorts: [{ports: [{port: "53"}], rules: {dns: [{matchPattern: "*"}]}}]},
  {toFQDNs: [{matchName: `+inspectedName+`}], toPorts: [{`+ciliumFields+inspectedRules+`}]},
  {toFQDNs: [{matchName: www.good.example}], toPorts: [{ports: [{port: "8443"}]}]}]`), own.ca)
		other := c
		other.name = "www.good.example"
		other.ca = origin.ca
		code, _ := b.client.lookUp("udp", b.dns.v4, other.name)
		b.is(code, "NOERROR")
		b.is(other.run("curl", "DELETE", "/token"), "HTTP/2.0 200")
		b.is(c.run("curl", "DELETE", "/open"), "denied by policy 403")
		b.is(c.run("curl", "GET", "/token"), "HTTP/2.0Bearer s3cret 200")
	})
	b.part("faults", func(b flowBed) {
		c := start(b, inspectionPolicy("", ciliumFields), own.ca)
		b.survivesRestarts(c)
		b.apply("east", newSignedPair(b.T, time.Now().Add(-time.Minute), inspectedName).secret("pair"))
		b.wantKeyProblem(c, "Secret default/pair: its certificate expired")
		b.command("east/node1", "clustermesh", "policy", "delete", "Secret/default/pair")
		b.wantKeyProblem(c, "Secret default/pair: it does not exist")
		renewed := newSignedPair(b.T, later, inspectedName)
		b.apply("east", renewed.secret("pair"))
		c.ca = renewed.ca
		b.eventually("the renewed certificate", func() string { return strings.TrimPrefix(c.run("curl", "GET", "/open"), "HTTP/2.0 200") })
		b.wantNoLeaks("s3cret", strings.Split(renewed.key, "\n")[1])
	})
	b.part("ingress", func(b flowBed) {
		server := b.web(b.party("east/default/server", "node1"))
		b.apply("east", own.secret("pair"), ciliumAbout("server", `ingress: [{toPorts: [{ports: [{port: "8080"}], `+ciliumFields+`rules: {http: [{method: GET}]}}]}]`))
		c := httpsClient{b.T, b.client, server.at(8080), inspectedName, own.ca}
		b.is(c.run("curl", "GET", "/"), fmt.Sprintf("%s from %s 200", server.name, b.client.v4))
		b.is(c.run("curl", "PUT", "/"), "denied by policy 403")
		c.to = netip.AddrPortFrom(server.v6, 8080)
		b.is(c.run("curl", "GET", "/"), fmt.Sprintf("%s from %s 200", server.name, b.client.v6))
	})
}

func (b flowBed) wantInspected(c httpsClient, origin signedPair) {
	bad := c
	other := c
	bad.to = b.outside.at(badPort)
	other.name = "www.good.example"
	other.ca = origin.ca
	for program, protocol := range map[string]string{"curl": "HTTP/2.0", "python3": "HTTP/1.1", "node": "HTTP/1.1"} {
		b.is(c.run(program, "GET", "/open"), protocol+" 200")
		b.is(c.run(program, "DELETE", "/open"), "denied by policy 403")
		if got := bad.run(program, "GET", "/open"); !strings.Contains(got, "bad certificate") {
			b.Errorf("%s to an origin with a bad certificate: %s", program, got)
		}
	}
	b.is(c.grpc(), "OK PermissionDenied")
	b.is(bad.grpc(), "Unavailable Unavailable")
	b.is(c.run("curl", "GET", "/token"), "HTTP/2.0Bearer s3cret 200")
	b.is(other.run("curl", "DELETE", "/open"), "HTTP/2.0 200")

	b.eventually("flow records", func() string {
		var got []string
		for _, r := range b.records("east/node1", ofKinds(flow.KindRequest, flow.KindDrop)) {
			if q := r.Request; q != nil && q.TLS {
				got = append(got, fmt.Sprint(r.Source.Pod, " ", r.Verdict, " ", q.Protocol, " ", q.Method, " ", q.Path, " ", q.Status))
			} else {
				got = append(got, fmt.Sprint(r.Source.Pod, " ", r.Destination.Port, " ", r.Reason))
			}
		}
		allowed := "app " + string(flow.Forwarded)
		denied := "app " + string(flow.Dropped)
		for _, want := range []string{
			allowed + " http/2 GET /open 200", denied + " http/2 DELETE /open 403", allowed + " http/1.1 GET /open 200", denied + " http/1.1 DELETE /open 403",
			allowed + " grpc POST /grpc.health.v1.Health/Check 200", denied + " grpc POST /grpc.health.v1.Health/List 200", "app 9443 origin certificate rejected",
		} {
			if !slices.Contains(got, want) {
				return fmt.Sprintf("no %q in %q", want, got)
			}
		}
		return ""
	})
	for method, want := range map[string]int{"GET": 0, "DELETE": 1} {
		said, code := b.typed("", "explain", "default/app", inspectedName+":8443", "--server-name", inspectedName, "--request", method+" /open")
		if code != want || !strings.Contains(said, "inside inspected TLS") {
			b.Errorf("explain of %s exits with %d: %s", method, code, said)
		}
	}
}

// wantUnprivileged checks every thread of the proxy.
func (b flowBed) wantUnprivileged() {
	b.Helper()
	l7, err := b.agent("east").L7(b.Context())
	b.must(err)
	threads, _ := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/status", l7.Proxies[0].PID))
	const none, netRaw = "CapPrm:\t0000000000000000\n", "CapPrm:\t0000000000002000\n"
	capable := 0
	for _, file := range threads {
		text, err := os.ReadFile(file)
		if err != nil {
			continue // The thread has ended.
		}
		status := string(text)
		capable += strings.Count(status, netRaw)
		if !strings.Contains(status, "Uid:\t64732\t64732\t64732\t64732\n") || (!strings.Contains(status, none) && !strings.Contains(status, netRaw)) {
			b.Errorf("a thread of the proxy has too many privileges:\n%s", status)
		}
	}
	if capable != 1 {
		b.Errorf("%d threads of the proxy have CAP_NET_RAW, want 1", capable)
	}
}

// survivesRestarts has an unprivileged proxy outlive its agent, and be replaced.
func (b flowBed) survivesRestarts(c httpsClient) {
	works := func() {
		b.Helper()
		code, _ := b.client.lookUp("udp", b.dns.v4, inspectedName)
		b.is(code+" "+c.run("curl", "GET", "/open"), "NOERROR HTTP/2.0 200")
	}
	b.wantUnprivileged()
	agent := testbed.Victim{Kind: "agent", Cluster: "east", Node: "node1"}
	etcd := testbed.Victim{Kind: "kvstore", Cluster: "east"}
	b.kill(agent)
	works()
	b.start(agent)
	b.await("east")
	works()
	// It takes the change only if it has found the new agent.
	b.apply("east", secretWith("token", "value", "Bearer s3cret2"))
	b.eventually("the new token", func() string { return strings.TrimPrefix(c.run("curl", "GET", "/token"), "HTTP/2.0Bearer s3cret2 200") })
	b.kill(etcd)
	b.command("east/node1", "clustermesh", "l7", "upgrade")
	works()
	b.wantUnprivileged()
	b.start(etcd)
	b.await("east")
}

func (b flowBed) wantKeyProblem(c httpsClient, problem string) {
	b.Helper()
	b.eventually(problem, func() string {
		if said, code := b.typed("", "status"); code != 1 || !strings.Contains(said, problem) {
			return said
		}
		if got := c.run("curl", "GET", "/open"); !strings.Contains(got, "internal error") {
			return got
		}
		return ""
	})
	if said, _ := run(b.T, b.bed, "east/node1", "clustermesh", "status", "--verbose"); strings.Contains(said, "Secret") {
		b.Errorf("a policy's Secret is a problem of the node:\n%s", said)
	}
}

// localFeed returns the proxy's state as the agent's local API serves it.
func (b flowBed) localFeed() (all []byte) {
	b.Helper()
	conn, err := net.Dial("unix", b.bed.Internals().Path("east", "node1", "agent.sock"))
	b.must(err)
	defer conn.Close()
	conn.SetDeadline(time.Now().Add(mayTake))
	fmt.Fprintf(conn, "GET %s HTTP/1.0\r\n\r\n", api.PathL7Updates)
	for lines := bufio.NewReader(conn); !bytes.Contains(all, []byte(`"synced"`)); {
		line, err := lines.ReadBytes('\n')
		b.must(err)
		all = append(all, line...)
	}
	return all
}

// wantNoLeaks searches the agent's logs, state and API responses.
func (b flowBed) wantNoLeaks(secrets ...string) {
	b.Helper()
	dir := b.TempDir()
	b.command("east/node1", "sh", "-c", `cd "$0" && clustermesh bundle && tar -xzf *.tar.gz`, dir)
	b.must(os.WriteFile(filepath.Join(dir, "feed"), b.localFeed(), 0o600))
	files := 0
	for _, root := range []string{dir, b.bed.Internals().Path("east", "node1")} {
		b.must(filepath.WalkDir(root, func(name string, d os.DirEntry, err error) error {
			if err != nil || !d.Type().IsRegular() {
				return nil
			}
			files++
			if text, _ := os.ReadFile(name); slices.ContainsFunc(secrets, func(s string) bool { return strings.Contains(string(text), s) }) {
				b.Errorf("%s contains a secret", name)
			}
			return nil
		}))
	}
	if files < 5 {
		b.Errorf("only %d files were searched", files)
	}
}
