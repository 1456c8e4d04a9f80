package e2e

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"strings"
	"time"

	"github.com/miekg/dns"

	"causeway/testbed/internal/host"
)

// anyCluster returns a list of selectors for an app's pods in all clusters.
func anyCluster(app string) string {
	return "[{matchLabels: {app: " + app + "}, " +
		"matchExpressions: [{key: io.cilium.k8s.policy.cluster, operator: Exists}]}]"
}

// allowed and dropped return checks for one pod's connections to another.
func (m *matrixBed) allowed(from, to *matrixPod) func() error {
	address := m.address(from, to, backendPort)
	return func() error {
		if err := m.reaches(from, address, to); err != nil {
			return fmt.Errorf("%s to %s: %w", from.name, to.name, err)
		}
		return nil
	}
}

func (m *matrixBed) dropped(from, to *matrixPod) func() error {
	address := m.address(from, to, backendPort)
	return func() error {
		if err := m.blocked(from, address); err != nil {
			return fmt.Errorf("%s to %s: %w", from.name, to.name, err)
		}
		return nil
	}
}

// checkRules applies egress rules to the client, and then ingress rules to the
// backends. selected is the outcome for the client's connections to the backends.
// others is that with the stranger in place of the pods that the rules name.
func (m *matrixBed) checkRules(
	egress, ingress string, selected, others func(m *matrixBed, from, to *matrixPod) func() error,
) {
	m.part("egress", func(m *matrixBed) {
		m.enforce("east", ciliumAbout("client", egress))
		checks := []func() error{others(m, m.client, m.stranger)}
		for _, backend := range m.backends {
			checks = append(checks, selected(m, m.client, backend))
		}
		m.await(egress, func() error { return allAtOnce(checks...) })
	})
	m.part("ingress", func(m *matrixBed) {
		m.enforce("east", ciliumAbout("backend", ingress))
		m.enforce("west", ciliumAbout("backend", ingress))
		var checks []func() error
		for _, backend := range m.backends {
			if !m.hidesClient(backend) || strings.Contains(ingress, "ingressDeny") {
				checks = append(checks, selected(m, m.client, backend), others(m, m.stranger, backend))
			}
		}
		m.await(ingress, func() error { return allAtOnce(checks...) })
	})
}

func (m *matrixBed) checkAllow() {
	m.checkRules(
		"egress: [{toEndpoints: "+anyCluster("backend")+"}]",
		"ingress: [{fromEndpoints: "+anyCluster("client")+"}]",
		(*matrixBed).allowed, (*matrixBed).dropped)
}

func (m *matrixBed) checkDeny() {
	m.checkRules(
		"egress: [{toEntities: [all]}], egressDeny: [{toEndpoints: "+anyCluster("backend")+"}]",
		"ingress: [{fromEntities: [all]}], ingressDeny: [{fromEndpoints: "+anyCluster("client")+"}]",
		(*matrixBed).dropped, (*matrixBed).allowed)
}

// fqdnPort is the external host's port that the first backend's name opens.
// The others follow.
const fqdnPort = 7001

// fqdnPolicy allows the client a port at each BACKEND.example.
func (m *matrixBed) fqdnPolicy() string {
	rules := []string{`{toEndpoints: ` + anyCluster("backend") +
		`, toPorts: [{ports: [{port: "53", protocol: ANY}], rules: {dns: [{matchPattern: "*.example"}]}}]}`}
	for i, backend := range m.backends {
		rules = append(rules, fmt.Sprintf(
			`{toFQDNs: [{matchName: %s.example}], toPorts: [{ports: [{port: "%d", protocol: TCP}]}]}`,
			backend.name, fqdnPort+i))
	}
	return ciliumAbout("client", "egress: ["+strings.Join(rules, ", ")+"]")
}

func (m *matrixBed) checkFQDN() {
	m.enforce("east", m.fqdnPolicy())
	for i, backend := range m.backends {
		name := backend.name + ".example."
		server := m.address(m.client, backend, 53)
		external := netip.AddrPortFrom(m.external.ip, uint16(fqdnPort+i))
		m.listen(m.external.netns, external.Port())
		m.serveDNS(backend)
		m.await("before "+name+" is resolved", func() error { return m.blocked(m.client, external) })
		m.await("after "+name+" is resolved", func() error {
			if err := m.resolve(server, name); err != nil {
				return err
			}
			return m.connected(m.client, external, func(net.Conn) error { return nil })
		})
	}
}

// serveDNS makes a pod resolve every name to the external host.
func (m *matrixBed) serveDNS(p *matrixPod) {
	var conn net.PacketConn
	m.must(host.InNS(p.netns, func() (err error) {
		conn, err = net.ListenPacket("udp", netip.AddrPortFrom(p.ip, 53).String())
		return err
	}))
	m.Cleanup(func() { conn.Close() })
	go dns.ActivateAndServe(nil, conn, dns.HandlerFunc(func(w dns.ResponseWriter, query *dns.Msg) {
		q := query.Question[0]
		reply := new(dns.Msg).SetReply(query)
		if record, err := dns.NewRR(fmt.Sprintf("%s 60 %s %s", q.Name, dns.Type(q.Qtype), m.external.ip)); err == nil {
			reply.Answer = []dns.RR{record}
		}
		w.WriteMsg(reply)
	}))
}

// resolve sends the client's query for a name's address to a server.
func (m *matrixBed) resolve(server netip.AddrPort, name string) error {
	conn, err := m.dial(m.client, "udp", server)
	if err != nil {
		return err
	}
	defer conn.Close()
	query := new(dns.Msg).SetQuestion(name, dns.TypeA)
	if m.external.ip.Is6() {
		query.SetQuestion(name, dns.TypeAAAA)
	}
	reply, _, err := (&dns.Client{Timeout: matrixTimeout}).ExchangeWithConn(query, &dns.Conn{Conn: conn})
	if err == nil && len(reply.Answer) == 0 {
		err = fmt.Errorf("%s has no address: %s", name, dns.RcodeToString[reply.Rcode])
	}
	return err
}

func (m *matrixBed) tryFQDN() string { return m.policyStatusWith(m.fqdnPolicy()) }

// policyStatusWith returns east's policy status once it lists the client's policy.
func (m *matrixBed) policyStatusWith(manifests ...string) (status string) {
	m.applyPolicies("east", manifests...)
	m.await("the policy in policy status", func() (err error) {
		status, err = m.cli("east", "policy", "status", "--wait")
		if !strings.Contains(status, "client") {
			return errors.Join(err, errors.New(status))
		}
		return nil
	})
	return status
}

// inspectingPolicy returns the client's policy and its Secrets. It allows only GET.
func inspectingPolicy(origin, presented signedPair) []string {
	ports := fmt.Sprintf(`toPorts: [{ports: [{port: "%d", protocol: TCP}], serverNames: [%s],
  terminatingTLS: {secret: {name: presented}}, originatingTLS: {secret: {name: origin}},
  rules: {http: [{method: GET}]}}]`, goodPort, inspectedName)
	return []string{
		secretWith("origin", "ca.crt", origin.ca), presented.secret("presented"),
		ciliumAbout("client", fmt.Sprintf("egress: [{toEndpoints: %s, %s}, {toEntities: [world], %[2]s}]",
			anyCluster("backend"), ports)),
	}
}

func (m *matrixBed) newCertificate() signedPair {
	return newSignedPair(m.T, time.Now().Add(time.Hour), inspectedName)
}

func (m *matrixBed) checkTLSInspection() {
	origin := m.newCertificate()
	presented := m.newCertificate()
	m.enforce("east", inspectingPolicy(origin, presented)...)
	// The client trusts only the proxy's certificate.
	config := &tls.Config{ServerName: inspectedName, RootCAs: x509.NewCertPool()}
	config.RootCAs.AppendCertsFromPEM([]byte(presented.ca))
	check := func(name, netns string, to netip.AddrPort) {
		serveOrigin(m.T, netns, goodPort, origin)
		for method, want := range map[string]int{"GET": 200, "DELETE": 403} {
			m.await(method+" at "+name, func() error {
				return m.connected(m.client, to, func(conn net.Conn) error {
					response, err := roundTrip(tls.Client(conn, config), method, "/")
					if err == nil && response.StatusCode != want {
						err = fmt.Errorf("%s, want %d", response.Status, want)
					}
					return err
				})
			})
		}
	}
	for _, backend := range m.backends {
		check(backend.name, backend.netns, m.address(m.client, backend, goodPort))
	}
	check("the external host", m.external.netns, netip.AddrPortFrom(m.external.ip, goodPort))
}

func (m *matrixBed) tryTLSInspection() string {
	return m.policyStatusWith(inspectingPolicy(m.newCertificate(), m.newCertificate())...)
}

func (m *matrixBed) checkSVID() {
	program := m.machines().spiffeApp(m.T)
	var apps []*matrixPod
	for _, p := range append([]*matrixPod{m.client}, m.backends...) {
		socket := "tcp://" + netip.AddrPortFrom(m.nodeIP(p.cluster, p.node), 7967).String()
		volume := false
		if m.mode.Network.Chained() {
			socket = svidSocket
			volume = m.mode.Kubernetes
			if !volume {
				socket = "unix://" + m.bed.WorkloadSocket(p.cluster, p.node)
			}
		}
		apps = append(apps, &matrixPod{
			cluster: p.cluster, node: p.node, name: "svid-" + p.name, app: "svid",
			command: []string{program},
			env:     []string{"SPIFFE_ENDPOINT_SOCKET=" + socket}, svidVolume: volume,
		})
	}
	m.start(apps...)
	id := func(p *matrixPod) string {
		domain := p.cluster + ".causeway"
		if !m.mode.Kubernetes {
			domain = m.bed.TrustDomain(p.cluster)
		}
		return "spiffe://" + domain + "/ns/default/sa/default"
	}
	client := apps[0]
	for _, server := range apps[1:] {
		url := fmt.Sprintf("http://127.0.0.1:%d/call?to=%s", backendPort, m.address(client, server, 8443))
		m.await("mTLS with "+server.name, func() error {
			out, err := m.exec(client, "curl", "-gsS", "--noproxy", "*", "--max-time", "10", url)
			if err == nil && !strings.HasPrefix(out, "server="+id(server)+" client="+id(client)+" ") {
				err = errors.New(out)
			}
			return err
		})
	}
}
