package e2e

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/net/websocket"

	"causeway/identity/pki"
	"causeway/testbed"
	"causeway/testbed/internal/host"
)

const soakVM, soakSite = "vm1", "shop.example"

var (
	soakClusters = []string{"east", "west", "north"}
	soakNodes    = []string{"east/node1", "east/node2", "west/node1", "west/node2", "north/node1"}
	soakHosts    = append(slices.Clone(soakNodes), soakVM)
	soakGateways = soakNodes[:2]

	// soakRestarts has the places at which events replace a process, by its command.
	// All others must last, so that their leaks add up.
	soakRestarts = map[string][]string{
		"agent":     {"east/node2", "west/node2", "north/node1"},
		"kvstore":   {"east/kvstore", "west/kvstore"},
		"wireguard": soakHosts[1:], // Each key has its own process.
	}
)

// soakBed has three distant clusters and a group of VMs. West is chained, and east has a
// Gateway and a scope for north. The clusters are 80 ms apart, with WireGuard, per-node
// credentials, lb-l7 and L7 policies.
type soakBed struct {
	*matrixBed
	hosts   joinBed
	journal *soakJournal
	power   soakPower
	// clusterIPs is by CLUSTER/SERVICE, and gateways by node.
	clusterIPs, gateways map[string]netip.Addr
	siteCA               *pki.Authority
	// unlisted is an external host that no name resolves to.
	unlisted netip.Addr

	// Policies admit clients, but not strangers. hidden is outside the scope.
	clients, strangers []*matrixPod
	dns, hidden        *matrixPod

	// Only events use the rest. web has each node's serving pod, after the
	// terminating one if there is any.
	random *rand.Rand
	serial int
	web    map[string][]*matrixPod
	// orders has the Service's pod in each cluster.
	orders map[string]*matrixPod
	// workers are the autoscaled VMs, oldest first. freeIP was the last one's to go.
	workers    []string
	groupToken string
	freeIP     netip.Addr
}

func newSoakBed(t *testing.T, seed uint64) *soakBed {
	bed, platform := upWithoutKubernetes(t, testbed.Options{
		Clusters: soakClusters, Nodes: 1, NodeCredentials: true, Encryption: "all", Timeout: 10 * time.Minute,
		NetworkOf: map[string]testbed.Network{"west": testbed.NetworkCalico},
		Distance:  testbed.Distance{RTT: 80 * time.Millisecond, Jitter: 10 * time.Millisecond},

		DefaultRuntime: soaking,
	})
	return &soakBed{
		matrixBed:  &matrixBed{T: t, bed: bed, platform: platform, sockets: map[string]func() *nodeSockets{}},
		hosts:      joinBed{&mesh{T: t, bed: bed}, testbed.MachinesOf(bed)},
		clusterIPs: map[string]netip.Addr{}, gateways: map[string]netip.Addr{},
		random: rand.New(rand.NewPCG(seed, 0)), web: map[string][]*matrixPod{}, orders: map[string]*matrixPod{},
	}
}

// deploy starts everything, without policies or a scope.
func (s *soakBed) deploy() {
	for _, cluster := range []string{"east", "west"} {
		_, err := s.bed.Nodes().Add(s.Context(), cluster, testbed.NodeOptions{})
		s.must(err)
		s.hosts.on(cluster+"/kvstore", "setsid -f clustermesh testbed serve --name external >/dev/null 2>&1")
	}
	clusters := mustState(s.T, s.bed).Clusters
	s.external.ip, s.external.netns = clusters[0].KVStore.Address, s.bed.Internals().KVStoreNS("east")
	s.unlisted = clusters[1].KVStore.Address
	s.deployPods()
	s.deployCart()
	s.deployServices()
	s.deployGateway()
	s.hosts.boot(soakVM, testbed.MachineOptions{})
	s.hosts.feed(soakVM, s.hosts.peeringToken(), "clustermesh join --group vms --introduce")
	s.hosts.serve(soakVM)
	s.hosts.on(soakVM, `setsid -f redis-server --protected-mode no --save "" --tcp-keepalive 0 >/dev/null 2>&1
		clustermesh service expose default/vm --port 8080 --port 6379`)

	s.groupToken = s.hosts.on(soakVM, "clustermesh node token workers --reusable --remove-after 20s")
	s.must(s.launchWorker())
}

func (s *soakBed) deployPods() {
	start := func(node, app string, spec testbed.PodSpec) *matrixPod {
		p, err := s.runPod(node, app, spec)
		s.must(err)
		return p
	}
	for _, node := range soakNodes {
		sockets := s.hosts.nodeSockets(splitPlace(node))
		s.sockets[node] = func() *nodeSockets { return sockets }
		s.clients = append(s.clients, start(node, "client", testbed.PodSpec{}))
		s.strangers = append(s.strangers, start(node, "stranger", testbed.PodSpec{}))
	}
	s.hidden = start("east/node2", "hidden", testbed.PodSpec{Namespace: "private", ReadyPort: backendPort})
	s.dns = start("east/node1", "dns", testbed.PodSpec{})
	s.serveDNS(s.dns)
	startDatabases := s.hosts.applicationServers()
	for _, cluster := range []string{"east", "west"} {
		startDatabases(cluster, "node2")
		s.hosts.on(cluster+"/pod:db-node2", "redis-cli config set tcp-keepalive 0")
		s.serveWebSocket(s.bed.Internals().PodNS(cluster, "db-node2"))
		s.orders[cluster] = start(cluster+"/node1", "orders", testbed.PodSpec{ReadyPort: backendPort})
	}
	for _, node := range soakNodes {
		s.must(s.replaceBackend(node))
	}
}

func splitPlace(place string) (cluster, node string) {
	cluster, node, _ = strings.Cut(place, "/")
	return cluster, node
}

// newName returns a name that has not been used, as a leak by name needs.
func (s *soakBed) newName(prefix string) string {
	s.serial++
	return fmt.Sprint(prefix, "-", s.serial)
}

// runPod completes spec and starts the pod. With a ReadyPort it is a server.
func (s *soakBed) runPod(node, app string, spec testbed.PodSpec) (*matrixPod, error) {
	spec.Cluster, spec.Node = splitPlace(node)
	spec.Name = s.newName(app)
	spec.Command = []string{"sleep", "infinity"}
	spec.Labels = map[string]string{"app": app}
	if spec.ReadyPort != 0 {
		spec.Command = []string{"clustermesh", "testbed", "serve", "--name", spec.Name}
	} else {
		// A new identity. Servers also start while etcd is down, so they keep theirs.
		spec.Labels["instance"] = spec.Name
	}
	status, err := s.bed.RunPod(s.Context(), spec)
	if err != nil {
		return nil, err
	}
	return &matrixPod{
		cluster: spec.Cluster, node: spec.Node, name: spec.Name, app: app,
		ip: status.Address, netns: s.bed.Internals().PodNS(spec.Cluster, spec.Name),
	}, nil
}

const webSocketPort = 8081

// serveWebSocket echoes messages, and sends no TCP keepalives.
func (s *soakBed) serveWebSocket(netns string) {
	var l net.Listener
	s.must(host.InNS(netns, func() (err error) {
		l, err = (&net.ListenConfig{KeepAlive: -1}).Listen(s.Context(), "tcp", fmt.Sprint(":", webSocketPort))
		return err
	}))
	server := &http.Server{Handler: websocket.Handler(func(c *websocket.Conn) {
		defer context.AfterFunc(s.Context(), func() { c.Close() })()
		io.Copy(c, c)
	})}
	s.Cleanup(func() { server.Close() })
	go server.Serve(l)
}

func (s *soakBed) deployServices() {
	const (
		web    = "{name: http, port: 80, targetPort: 8080}"
		redis  = "{name: redis, port: 6379, appProtocol: redis}"
		remote = "service.cilium.io/affinity: remote, "
		db     = redis + `, {name: postgres, port: 5432, appProtocol: postgresql},
  {name: grpc, port: 80, targetPort: 8080, appProtocol: grpc}, {name: websocket, port: 8081}`
	)
	for _, service := range []struct{ name, annotations, app, ports string }{
		{"web", "", "web", web}, {"web-l7", withL7, "web", web},
		{"db", remote, "db", db}, {"db-l7", remote + withL7, "db", db},
		{"vm", "", "vm", web + ", " + redis}, {"site", "", "site", "{port: 8080}"},
		{"cart", "", "cart", web}, {"cart-l7", withL7, "cart", web},
		{"orders", `causeway.io/failover: "west,east", ` + withL7, "orders", web},
	} {
		for _, cluster := range soakClusters {
			s.apply(cluster, fmt.Sprintf(`{apiVersion: v1, kind: Service,
  metadata: {name: %s, annotations: {service.cilium.io/global: "true", %s}},
  spec: {selector: {app: %s}, ports: [%s]}}`, service.name, service.annotations, service.app, service.ports))
			ip, err := s.platform.clusterIP(s.Context(), cluster, service.name)
			s.must(err)
			s.clusterIPs[cluster+"/"+service.name] = ip
		}
	}
}

func (s *soakBed) deployGateway() {
	var err error
	s.siteCA, err = pki.NewAuthority("sites", time.Now())
	s.must(err)
	for _, node := range soakGateways {
		s.gateways[node] = s.nodeIP(splitPlace(node))
	}
	s.apply("east", `{apiVersion: gateway.networking.k8s.io/v1, kind: Gateway, metadata: {name: edge},
  spec: {gatewayClassName: causeway,
    listeners: [{name: https, protocol: HTTPS, port: 443, tls: {certificateRefs: [{name: site}]}}]}}`,
		`{apiVersion: gateway.networking.k8s.io/v1, kind: HTTPRoute, metadata: {name: edge},
  spec: {parentRefs: [{name: edge}], rules: [{backendRefs: [{name: web, port: 80}]},
    {matches: [{path: {value: /websocket}}], backendRefs: [{name: db, port: 8081}]},
    {matches: [{path: {value: /causeway.testbed.Echo}}], backendRefs: [{name: db, port: 80}]}]}}`)
	s.must(s.renewSiteCertificate("east"))
}

// restrict applies the policies and the scope.
func (s *soakBed) restrict() {
	for _, cluster := range soakClusters {
		s.must(s.changePolicies(cluster))
	}
	s.hosts.feed(soakVM, ciliumAbout("vm", "ingress: [{fromEndpoints: "+anyCluster("client")+"}]"), applyAndEnforce)
	s.must(s.changeScope("east"))
}

const applyAndEnforce = "clustermesh policy apply -f -; clustermesh policy status --wait=2m"

// soakPolicies returns a cluster's policies. Each has a rule for unused, which
// matches nothing. The VM's own processes are remote-node.
func soakPolicies(unused string) string {
	expand := strings.NewReplacer(
		"CLIENT", anyCluster("client"), "DNS", anyCluster("dns"), "WEB", anyCluster("web"), "DB", anyCluster("db"),
		"VM", anyCluster("vm"), "UNUSED", anyCluster(unused), "PORTS", `ports: [{port: "8080", protocol: TCP}]`).Replace
	const others = "{fromEntities: [ingress, remote-node]}, {fromEndpoints: UNUSED}"
	return joinManifests([]string{
		ciliumAbout("db", expand("ingress: [{fromEndpoints: CLIENT}, "+others+"]")),
		ciliumAbout("web", expand(
			"ingress: [{fromEndpoints: CLIENT, toPorts: [{PORTS, rules: {http: [{method: GET}]}}]}, "+others+"]")),
		ciliumAbout("client", expand(`egress: [{toEndpoints: WEB}, {toEndpoints: DB}, {toEndpoints: VM},
  {toEndpoints: DNS, toPorts: [{ports: [{port: "53", protocol: ANY}], rules: {dns: [{matchPattern: "*.example"}]}}]},
  {toFQDNs: [{matchPattern: "api-*.example"}, {matchName: `+unused+`.example}], toPorts: [{PORTS}]}]`)),
	})
}

// soakDialer opens a TCP connection on one path.
type soakDialer func(context.Context) (net.Conn, error)

// toAddress turns TCP keepalives off, which would refresh an idle connection's entries.
func (s *soakBed) toAddress(from *matrixPod, ip netip.Addr, port uint16) soakDialer {
	return func(ctx context.Context) (net.Conn, error) {
		conn, err := s.dialContext(ctx, from, "tcp", netip.AddrPortFrom(ip, port))
		if err == nil {
			conn.(*net.TCPConn).SetKeepAlive(false)
		}
		return conn, err
	}
}

func (s *soakBed) toService(from *matrixPod, service string, port uint16) soakDialer {
	return s.toAddress(from, s.clusterIPs[from.cluster+"/"+service], port)
}

// toGateway connects from the external host with TLS and an ALPN protocol.
func (s *soakBed) toGateway(node, protocol string) soakDialer {
	config := &tls.Config{ServerName: soakSite, RootCAs: x509.NewCertPool(), NextProtos: []string{protocol}}
	config.RootCAs.AppendCertsFromPEM(s.siteCA.CertPEM())
	return func(ctx context.Context) (net.Conn, error) {
		plain, err := s.toAddress(nil, s.gateways[node], 443)(ctx)
		if err != nil {
			return nil, err
		}
		conn := tls.Client(plain, config)
		if err := conn.HandshakeContext(ctx); err != nil {
			plain.Close()
			return nil, err
		}
		return conn, nil
	}
}

// sh runs a script on a node or the VM.
func (s *soakBed) sh(place, script string) error {
	_, err := s.hosts.attempt(place, "", script)
	return err
}

// retry repeats check until it succeeds. Unlike await, it does not end the test.
func (s *soakBed) retry(check func(context.Context) error) error {
	ctx, cancel := context.WithTimeout(s.Context(), soakTimeout)
	defer cancel()
	for backoff := newPollBackoff(); ; {
		if err := check(ctx); err == nil || backoff.pause(ctx) != nil {
			return err
		}
	}
}

func (s *soakBed) healthy() error {
	var checks []func() error
	for _, place := range slices.Concat(soakHosts, soakFragile) {
		checks = append(checks, func() error { return s.sh(place, "clustermesh status --wait 2m") })
	}
	return allAtOnce(checks...)
}
