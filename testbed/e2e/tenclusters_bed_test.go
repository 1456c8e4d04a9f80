package e2e

import (
	"context"
	"fmt"
	"math/rand/v2"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"causeway/internal/wait"
	"causeway/observe/api"
	"causeway/testbed"
)

// meshServices is the number of global Services in a wideMesh.
const meshServices = 200

// wideMesh has many clusters of two nodes. Each node has a server, and each cluster
// declares all Services.
type wideMesh struct {
	*mesh
	clusters []string
	services []meshService
}

type meshService struct {
	name string
	// homes are the clusters that have its backends.
	homes []string
	// ips has its cluster IP in each cluster.
	ips map[string]netip.Addr
}

// newWideMesh gives most Services backends in one or two clusters, and a tenth of them
// in all. With l7, every seventh is balanced by the proxies.
func newWideMesh(t *testing.T, clusters int, l7 bool, o testbed.Options) *wideMesh {
	for i := range clusters {
		o.Clusters = append(o.Clusters, fmt.Sprint("c", i))
	}
	o.Timeout = 10 * time.Minute
	m := &wideMesh{mesh: &mesh{T: t, bed: mustUp(t, o)}, clusters: o.Clusters}

	for i := range meshServices {
		homes := slices.Compact([]string{m.clusters[i%clusters], m.clusters[i/clusters%clusters]})
		if i >= meshServices*9/10 {
			homes = m.clusters
		}
		m.services = append(m.services, meshService{fmt.Sprint("service-", i), homes, map[string]netip.Addr{}})
	}

	for _, cluster := range m.clusters {
		for _, node := range m.nodesOf(cluster) {
			m.server(cluster, node, "shop-"+node)
		}
		m.declare(cluster, l7)
	}
	return m
}

func (m *wideMesh) declare(cluster string, l7 bool) {
	var manifests []string
	for i, s := range m.services {
		app := "none"
		annotations := ""
		if slices.Contains(s.homes, cluster) {
			app = "shop"
		}
		if l7 && i%7 == 0 {
			annotations = withL7
		}
		manifests = append(manifests, fmt.Sprintf(`{apiVersion: v1, kind: Service,
  metadata: {name: %s, annotations: {service.cilium.io/global: "true", %s}},
  spec: {selector: {app: %s}, ports: [{name: http, port: 80, targetPort: 8080}]}}`, s.name, annotations, app))
	}

	agent := m.bed.Client(cluster, "node1")
	defer agent.Close()
	var results []api.ServiceResult
	for file := range slices.Chunk(manifests, 50) { // Each is one etcd transaction.
		applied, err := agent.ApplyServices(m.Context(), []byte(joinManifests(file)))
		m.inject(err)
		results = append(results, applied...)
	}

	for i, result := range results {
		m.services[i].ips[cluster] = addr(result.ClusterIPs[0])
	}
}

// nodes lists CLUSTER/NODE for some clusters.
func (m *wideMesh) nodes(clusters ...string) (places []string) {
	for _, cluster := range clusters {
		for _, node := range m.nodesOf(cluster) {
			places = append(places, cluster+"/"+node)
		}
	}
	return places
}

func (m *wideMesh) awaitHealthy() {
	m.Helper()
	for _, node := range m.nodes(m.clusters...) {
		m.command(node, "clustermesh", "status", "--wait", "3m")
	}
}

// wideClient sends requests from the pod on one node.
type wideClient struct {
	cluster, node string
	sockets       *nodeSockets
	netns         string
}

func (m *wideMesh) clients(clusters ...string) (clients []wideClient) {
	for _, place := range m.nodes(clusters...) {
		cluster, node := splitPlace(place)
		pod := m.pod(testbed.PodSpec{Cluster: cluster, Node: node, Name: "client-" + node, Command: []string{"sleep", "infinity"}})
		clients = append(clients, wideClient{cluster, node, m.nodeSockets(cluster, node), m.netnsOf(pod)})
	}
	return clients
}

// wideRequest is the result of a request on a new connection.
type wideRequest struct {
	from    wideClient
	to      *meshService
	sent    time.Time
	cluster string // that has responded
	err     error
}

func (r wideRequest) String() string {
	return fmt.Sprintf("%s from %s/%s to %s in %v: %v",
		r.sent.Format(time.StampMilli), r.from.cluster, r.from.node, r.to.name, r.to.homes, r.err)
}

func (c wideClient) request(ctx context.Context, to *meshService, timeout time.Duration) wideRequest {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	dial := soakDialer(func(ctx context.Context) (net.Conn, error) {
		return c.sockets.dial(ctx, c.netns, "tcp4", netip.AddrPortFrom(to.ips[c.cluster], 80))
	})

	r := wideRequest{from: c, to: to, sent: time.Now()}
	server, _, err := dial.roundTrip(ctx, "POST", "/")
	r.cluster, _, _ = strings.Cut(server, "/")
	r.err = err
	if err == nil && !slices.Contains(to.homes, r.cluster) {
		r.err = fmt.Errorf("%s has responded", server)
	}
	return r
}

// awaitServices waits until each client reaches each Service.
func (m *wideMesh) awaitServices(clients []wideClient) {
	m.Helper()
	for _, c := range clients {
		for i := range m.services {
			m.eventually("a first request", func() string {
				if r := c.request(m.Context(), &m.services[i], 5*time.Second); r.err != nil {
					return r.String()
				}
				return ""
			})
		}
	}
}

// during has each client request three random Services a second while fn runs.
func (m *wideMesh) during(clients []wideClient, fn func()) (results []wideRequest) {
	ctx, stop := context.WithCancel(m.Context())
	var requests sync.WaitGroup
	defer requests.Wait()
	defer stop()

	var mu sync.Mutex
	for i, c := range clients {
		random := rand.New(rand.NewPCG(uint64(i), 0))
		requests.Go(func() {
			for wait.Sleep(ctx, time.Duration(random.Int64N(int64(2*time.Second/3)))) {
				to := &m.services[random.IntN(len(m.services))]
				requests.Go(func() {
					r := c.request(m.Context(), to, 30*time.Second)
					mu.Lock()
					defer mu.Unlock()
					results = append(results, r)
				})
			}
		})
	}

	fn()
	stop()
	requests.Wait()
	return results
}
