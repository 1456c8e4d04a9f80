package e2e

import (
	"bufio"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"causeway/internal/dev/testenv"
	"causeway/observe/api"
	"causeway/testbed"
	"causeway/testbed/internal/host"
	"causeway/testbed/internal/kubeadm"
	"causeway/testbed/internal/matrix"
)

// matrixWait bounds each wait of a check, and matrixTimeout one attempt within it.
const matrixWait, matrixTimeout = 90 * time.Second, 5 * time.Second

// matrixPod is a pod in the default namespace, with the labels app and pod=NAME.
type matrixPod struct {
	cluster, node, name, app string
	command, env             []string
	// svidVolume mounts the CSI volume, on Kubernetes.
	svidVolume bool

	// The platform sets these. ip is in the mode's family, as its own cluster knows it.
	ip    netip.Addr
	netns string
}

// matrixBed is the test-bed of one mode, as one check sees it. Its methods work
// alike with and without Kubernetes, and on a failure they end the check.
//
// All its pods run "testbed serve", for HTTP and UDP echo at backendPort. Each
// has a global Service of its own name, at port 80.
type matrixBed struct {
	*testing.T
	platform matrixPlatform
	bed      *testbed.Bed // nil on real nodes
	mode     matrixMode
	// client and stranger are on east/node1, and their app is their name.
	client, stranger *matrixPod
	// backends have app=backend: same-node, other-node and other-cluster, and then
	// filtered-node if the mode has that node. local are those in east.
	backends, local []*matrixPod
	// external is a machine that reaches east's nodes, and that east's pods reach.
	external struct {
		ip    netip.Addr
		netns string
	}
	// sockets returns the source of a node's sockets, which lasts for the check.
	sockets map[string]func() *nodeSockets
}

// newMatrixBed serves dnsZones, if any, on port 53 of the nodes.
func newMatrixBed(t *testing.T, mode string, dnsZones ...string) *matrixBed {
	return newMatrixVariant(t, mode, matrixModes[mode], dnsZones...)
}

// newMatrixVariant is newMatrixBed with other settings than the mode's own.
func newMatrixVariant(t *testing.T, mode string, settings matrixMode, dnsZones ...string) *matrixBed {
	m := &matrixBed{T: t, mode: settings}
	testenv.Tools(t, append([]string{"curl", "ip", "nft"}, m.mode.tools...)...)
	o := m.mode.Options
	o.Clusters, o.Nodes, o.WorkloadIdentity = []string{"east", "west"}, cmp.Or(o.Nodes, 2), matrix.GapAt("svid", mode) < 0
	o.GlobalDNS.Zones = dnsZones
	database := databaseIP(o.Underlay)
	o.ExternalCIDR = netip.PrefixFrom(database, database.BitLen())
	m.up(o)

	m.client, m.stranger = m.server("east", "node1", "client", "client"), m.server("east", "node1", "stranger", "stranger")
	m.backends = []*matrixPod{
		m.server("east", "node1", "same-node", "backend"),
		m.server("east", "node2", "other-node", "backend"),
		m.server("west", "node2", "other-cluster", "backend"),
	}
	if len(o.DropPodIPs) > 0 {
		m.backends = append(m.backends, m.server("east", filteredNode, "filtered-node", "backend"))
	}
	m.local = slices.DeleteFunc(slices.Clone(m.backends), func(p *matrixPod) bool { return p.cluster != "east" })
	pods := append([]*matrixPod{m.client, m.stranger}, m.backends...)
	m.start(pods...)
	var services []string
	for _, p := range pods {
		services = append(services, m.serviceManifest(p.name, "pod: "+p.name, ""))
	}
	m.apply("east", services...)
	m.apply("west", services...)
	if m.mode.aged {
		m.ageNodes()
	}
	return m
}

// up starts and connects the clusters, and chooses the external host.
func (m *matrixBed) up(o testbed.Options) {
	if m.mode.kubeadm != "" {
		m.platform = upWithKubeadm(m.T, m.mode, o)
		m.external.ip = addr(kubeadm.OutsideAddress)
		m.external.netns = m.machines().neighbor().netns
		return
	}

	// The machine of east's etcd is external, unless it also runs the API server.
	machine := 0
	if o.Kubernetes {
		m.bed, m.platform = upWithKubernetes(m.T, o)
		machine = 1
	} else {
		m.bed, m.platform = upWithoutKubernetes(m.T, o)
	}
	c := mustState(m.T, m.bed).Clusters[machine]
	m.external.ip = c.KVStore.Address
	m.external.netns = m.bed.Internals().KVStoreNS(c.Name)
}

// awaitRouting waits until hybrid routing, if it is on, tunnels only to filteredNode.
func (m *matrixBed) awaitRouting() {
	if m.mode.Routing != api.RoutingHybrid {
		return
	}
	for _, p := range m.local[1:] {
		(&mesh{T: m.T, bed: m.bed}).awaitEncapsulation(p.node == filteredNode, pathTo(m.client.netns, p.ip))
	}
}

// ageNodes ages the clients' node last. The neighbor stays there, so that nothing
// can remove its entries along with its pods or its policy.
func (m *matrixBed) ageNodes() {
	cli := program{T: m.T, path: m.bed.Internals().Binary(), dir: m.bed.Dir()}
	for _, node := range []string{"west/node1", "west/node2", "east/node2", "east/node1"} {
		cli.run("testbed", "age", node, "--keep")
	}
}

// part runs a subtest, whose end deletes the policies that it enforces.
func (m *matrixBed) part(name string, test func(*matrixBed)) {
	m.Run(name, func(t *testing.T) {
		sub := *m
		sub.T, sub.sockets = t, map[string]func() *nodeSockets{}
		for _, cluster := range m.machines().clusters(t) {
			for node := range m.machines().nodeIPs(t, cluster) {
				sub.sockets[cluster+"/"+node] = sync.OnceValue(func() *nodeSockets {
					return m.machines().sockets(t, cluster, node)
				})
			}
		}
		test(&sub)
	})
}

func (m *matrixBed) must(err error) {
	m.Helper()
	if err != nil {
		m.Fatal(err)
	}
}

// await repeats check until it succeeds.
func (m *matrixBed) await(what string, check func() error) {
	m.Helper()
	ctx, cancel := context.WithTimeout(m.Context(), matrixWait)
	defer cancel()
	for wait := newPollBackoff(); ; {
		err := check()
		if err == nil {
			return
		}
		if wait.pause(ctx) != nil {
			m.Fatalf("%s: %v", what, err)
		}
	}
}

// server describes a pod for start.
func (m *matrixBed) server(cluster, node, name, app string) *matrixPod {
	command := []string{"clustermesh", "testbed", "serve", "--name", name}
	return &matrixPod{cluster: cluster, node: m.machines().nodeName(cluster, node), name: name, app: app, command: command}
}

// start runs pods that listen at backendPort, until the test-bed ends.
func (m *matrixBed) start(pods ...*matrixPod) {
	m.Helper()
	m.must(m.platform.start(m.Context(), pods))
}

// exec runs a command in a pod, and returns its output.
func (m *matrixBed) exec(p *matrixPod, argv ...string) (string, error) {
	return m.platform.exec(m.Context(), p, argv)
}

// cli runs clustermesh for a cluster, and returns its output.
func (m *matrixBed) cli(cluster string, args ...string) (string, error) {
	return m.platform.cli(m.Context(), cluster, args)
}

// apply creates Services and Gateway API objects, one per manifest. They stay
// for later checks, so give them names of their own.
func (m *matrixBed) apply(cluster string, manifests ...string) {
	m.Helper()
	m.must(m.platform.apply(m.Context(), cluster, manifests))
}

// applyPolicies applies policies and their Secrets until the end of the check or part.
func (m *matrixBed) applyPolicies(cluster string, manifests ...string) {
	m.Helper()
	m.must(m.platform.policies(m.Context(), cluster, "apply", manifests))
	m.Cleanup(func() { m.must(m.platform.policies(context.WithoutCancel(m.Context()), cluster, "delete", manifests)) })
}

// enforce is applyPolicies, and waits until all nodes enforce them.
func (m *matrixBed) enforce(cluster string, manifests ...string) {
	m.Helper()
	m.applyPolicies(cluster, manifests...)
	m.await("policy status", func() error {
		_, err := m.cli(cluster, "policy", "status", "--wait")
		return err
	})
}

// serviceManifest returns a global Service with port 80, in the mode's IP family.
func (m *matrixBed) serviceManifest(name, selector, annotations string) string {
	family := "IPv4"
	if m.external.ip.Is6() {
		family = "IPv6"
	}
	return fmt.Sprintf(`{apiVersion: v1, kind: Service,
  metadata: {name: %s, annotations: {service.cilium.io/global: "true", %s}},
  spec: {ipFamilies: [%s], selector: {%s}, ports: [{port: 80, targetPort: %d}]}}`,
		name, annotations, family, selector, backendPort)
}

// service creates a global Service in both clusters, and returns its address in east.
func (m *matrixBed) service(name, selector, annotations string) netip.AddrPort {
	m.Helper()
	manifest := m.serviceManifest(name, selector, annotations)
	m.apply("west", manifest)
	m.apply("east", manifest)
	ip, err := m.platform.clusterIP(m.Context(), "east", name)
	m.must(err)
	return netip.AddrPortFrom(ip, 80)
}

// nodeIP returns a node's IP on the underlay.
func (m *matrixBed) nodeIP(cluster, node string) netip.Addr {
	m.Helper()
	return m.machines().nodeIPs(m.T, cluster)[m.machines().nodeName(cluster, node)]
}

// address returns where one pod reaches a port of another, which may be an alias IP.
func (m *matrixBed) address(from, to *matrixPod, port uint16) netip.AddrPort {
	m.Helper()
	ip := to.ip
	if from.cluster != to.cluster {
		m.await("the address of "+to.name+" in "+from.cluster, func() error {
			out, err := m.cli(from.cluster, "address", "list", "-o", "json")
			var rows []api.Address
			err = errors.Join(err, json.Unmarshal([]byte(out), &rows))
			for _, row := range rows {
				ip = row.Prefix.Addr()
				if row.Endpoint == "default/"+to.name && ip.Is6() == to.ip.Is6() {
					return nil
				}
			}
			return errors.Join(err, errors.New("address list does not have it"))
		})
	}
	return netip.AddrPortFrom(ip, port)
}

// dial connects from a pod by "tcp" or "udp", as a process in it would. A nil
// pod stands for the external host.
func (m *matrixBed) dial(from *matrixPod, network string, to netip.AddrPort) (conn net.Conn, err error) {
	ctx, cancel := context.WithTimeout(m.Context(), matrixTimeout)
	defer cancel()
	return m.dialContext(ctx, from, network, to)
}

func (m *matrixBed) dialContext(
	ctx context.Context, from *matrixPod, network string, to netip.AddrPort,
) (net.Conn, error) {
	if from == nil {
		return dialInNamespace(ctx, m.external.netns, network, to)
	}
	family := "4"
	if to.Addr().Is6() {
		family = "6"
	}
	return m.sockets[from.cluster+"/"+from.node]().dial(ctx, from.netns, network+family, to)
}

// blocked returns nil if a TCP connection gets no reply. That takes several
// round trips of the slowest mode.
func (m *matrixBed) blocked(from *matrixPod, to netip.AddrPort) error {
	ctx, cancel := context.WithTimeout(m.Context(), 1500*time.Millisecond)
	defer cancel()
	conn, err := m.dialContext(ctx, from, "tcp", to)
	if timeout, ok := errors.AsType[net.Error](err); ok && timeout.Timeout() {
		return nil
	}
	if err == nil {
		conn.Close()
		err = errors.New("connected")
	}
	return fmt.Errorf("a connection to %s should be dropped: %w", to, err)
}

// listen opens a TCP port in a network namespace for the check. Connections to
// it succeed without being accepted.
func (m *matrixBed) listen(netns string, port uint16) {
	m.Helper()
	m.must(host.InNS(netns, func() error {
		l, err := net.Listen("tcp", fmt.Sprint(":", port))
		if err == nil {
			m.Cleanup(func() { l.Close() })
		}
		return err
	}))
}

// roundTrip sends an HTTP/1.1 request on conn, and reads the whole response.
func roundTrip(conn net.Conn, method, path string) (*http.Response, error) {
	conn.SetDeadline(time.Now().Add(matrixTimeout))
	fmt.Fprintf(conn, "%s %s HTTP/1.1\r\nHost: %s\r\n\r\n", method, path, inspectedName)
	response, err := http.ReadResponse(bufio.NewReader(conn), nil)
	if err != nil {
		return nil, err
	}
	defer response.Body.Close()
	_, err = io.Copy(io.Discard, response.Body)
	return response, err
}

// servedOn returns the name of the pod that responds to a request on conn.
func servedOn(conn net.Conn, path string) (string, error) {
	response, err := roundTrip(conn, "GET", path)
	if err != nil {
		return "", err
	}
	if response.StatusCode != http.StatusOK {
		return "", fmt.Errorf("GET %s: %s", path, response.Status)
	}
	return response.Header.Get(testbed.ServedByHeader), nil
}

// connected calls use with a new TCP connection.
func (m *matrixBed) connected(from *matrixPod, to netip.AddrPort, use func(net.Conn) error) error {
	conn, err := m.dial(from, "tcp", to)
	if err != nil {
		return err
	}
	defer conn.Close()
	return use(conn)
}

// reaches returns nil if exactly these pods respond to new connections.
func (m *matrixBed) reaches(from *matrixPod, to netip.AddrPort, want ...*matrixPod) error {
	return spreadOver(want, func() (name string, err error) {
		err = m.connected(from, to, func(conn net.Conn) (err error) {
			name, err = servedOn(conn, "/")
			return err
		})
		return name, err
	})
}

// spreadOver repeats a request until all of the pods have responded, each about
// four times. A failure or a response from another pod is an error.
func spreadOver(pods []*matrixPod, request func() (string, error)) error {
	responses := map[string]int{}
	for _, p := range pods {
		responses[p.name] = 0
	}
	for sent := 1; sent <= 20*len(pods); sent++ {
		name, err := request()
		if err != nil {
			return err
		}
		if _, wanted := responses[name]; !wanted {
			return fmt.Errorf("%q responded, after %v", name, responses)
		}
		responses[name]++
		if sent >= 4*len(pods) && slices.Min(slices.Collect(maps.Values(responses))) > 0 {
			return nil
		}
	}
	return fmt.Errorf("not all pods responded: %v", responses)
}

// allAtOnce runs checks concurrently, and joins their errors.
func allAtOnce(checks ...func() error) error {
	var running sync.WaitGroup
	errs := make([]error, len(checks))
	for i, check := range checks {
		running.Go(func() { errs[i] = check() })
	}
	running.Wait()
	return errors.Join(errs...)
}

func joinManifests(manifests []string) string { return strings.Join(manifests, "\n---\n") }
