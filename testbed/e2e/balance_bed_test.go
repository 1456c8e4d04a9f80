package e2e

import (
	"context"
	"fmt"
	"math/rand/v2"
	"net"
	"net/http"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"causeway/identity"
	"causeway/internal/wait"
	"causeway/testbed"
	"causeway/testbed/internal/host"
)

// Each backend serves a few requests at a time, and queues the others.
const (
	workerTime    = 50 * time.Millisecond
	podWorkers    = 2
	queueTimeout  = time.Second
	localPods     = 3
	remotePods    = 9
	localCapacity = float64(localPods * podWorkers * time.Second / workerTime) // per second
)

// maxOpenRequests fails further requests to a balancer, so that its backlog cannot
// use up the CPUs and file descriptors of the others.
const maxOpenRequests = 450

// balanceBed has a client on each of east's nodes, and backends in east and west.
// All balancers run at the same time, each with its own port of the backends.
type balanceBed struct {
	*mesh
	clients, backends []*testbed.PodStatus
	balancers         []*balancerUnderTest
	// slow and failing are faults of the first backend.
	slow, failing atomic.Bool
}

type balancerUnderTest struct {
	name, url string
	ours      bool
	clients   []*http.Client
	open      atomic.Int32
}

func newBalanceBed(t *testing.T) *balanceBed {
	b := &balanceBed{mesh: &mesh{T: t, bed: mustUp(t, testbed.Options{Nodes: 3, Encryption: identity.EncryptOff})}}
	idle := func(cluster, app string, i int) *testbed.PodStatus {
		return b.pod(testbed.PodSpec{
			Cluster: cluster, Node: fmt.Sprint("node", 1+i%3), Name: fmt.Sprint(app, i),
			Labels: map[string]string{"app": app}, Command: []string{"sleep", "infinity"},
		})
	}
	for i := range localPods {
		b.clients, b.backends = append(b.clients, idle("east", "client", i)), append(b.backends, idle("east", "db", i))
	}
	for i := range remotePods {
		b.backends = append(b.backends, idle("west", "db", i))
	}
	return b
}

// serveNextPort starts the backends of another balancer.
func (b *balanceBed) serveNextPort() (port int) {
	port = 9000 + len(b.balancers)
	for i, pod := range b.backends {
		var l net.Listener
		b.inject(host.InNS(b.netnsOf(pod), func() (err error) {
			l, err = net.Listen("tcp", fmt.Sprint(":", port))
			return err
		}))
		server := &http.Server{Handler: b.backend(pod.Cluster, i == 0), Protocols: new(http.Protocols)}
		server.Protocols.SetHTTP1(true)
		server.Protocols.SetUnencryptedHTTP2(true)
		go server.Serve(l)
		b.Cleanup(func() { server.Close() })
	}
	return port
}

func (b *balanceBed) backend(cluster string, faulty bool) http.HandlerFunc {
	workers := make(chan struct{}, podWorkers)
	return func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set(testbed.ServedByHeader, cluster)
		work := workerTime
		switch {
		case faulty && b.failing.Load():
			w.WriteHeader(http.StatusInternalServerError)
			return
		case faulty && b.slow.Load():
			work *= 10
		}
		select {
		case workers <- struct{}{}:
			wait.SleepErr(r.Context(), work)
			<-workers
		case <-time.After(queueTimeout):
			w.WriteHeader(http.StatusServiceUnavailable)
		}
	}
}

// addService adds a Service with least_latency.
func (b *balanceBed) addService(name string, http2 bool, annotations ...string) {
	port := b.serveNextPort()
	annotations = append(annotations, "service.cilium.io/lb-l7: enabled", "service.cilium.io/lb-l7-algorithm: least_latency")
	service := fmt.Sprint("work", port)
	at := b.declarePorts(service, fmt.Sprintf("{port: 80, targetPort: %d}", port), annotations...)[0]
	for _, client := range b.clients {
		b.waitPrinted("east/"+client.Node, fmt.Sprintf("east %d, west %d", localPods, remotePods), "service", "list", service)
		b.waitPrinted("east/"+client.Node, service, "l7", "stats")
	}
	b.add(&balancerUnderTest{name: name, url: "http://" + at.String(), ours: true}, http2)
}

// addHAProxy adds HAProxy with leastconn, and with an option for west's servers.
func (b *balanceBed) addHAProxy(name, remote string) {
	port := b.serveNextPort()
	config := fmt.Sprintf("global\n nbthread 1\n maxconn 2000\nlisten all\n mode http\n bind 127.0.0.1:%d\n balance leastconn\n"+
		" option allbackups\n http-reuse always\n timeout connect 5s\n timeout client 1m\n timeout server 1m\n", port)
	for i, pod := range b.backends {
		config += fmt.Sprintf(" server s%d %s:%d %s\n", i, pod.Address, port, map[string]string{"west": remote}[pod.Cluster])
	}
	b.addSidecar(name, port, config, "haproxy", "-q", "-db", "-f")
}

func (b *balanceBed) addNginx(name string) {
	port := b.serveNextPort()
	servers := ""
	for _, pod := range b.backends {
		servers += fmt.Sprintf("server %s:%d; ", pod.Address, port)
	}
	b.addSidecar(name, port, fmt.Sprintf(`daemon off; master_process off; pid DIR/pid; error_log stderr crit;
events { worker_connections 4000; }
http {
  access_log off;
  upstream all { least_conn; %s keepalive 256; }
  server { listen 127.0.0.1:%d; location / { proxy_pass http://all; proxy_http_version 1.1; proxy_set_header Connection ""; } }
}`, servers, port), "nginx", "-c")
}

// addSidecar runs a proxy in each client's pod. Its last argument is the file with config.
func (b *balanceBed) addSidecar(name string, port int, config string, argv ...string) {
	for _, pod := range b.clients {
		b.runBeside(pod, config, argv...)
	}
	b.add(&balancerUnderTest{name: name, url: fmt.Sprint("http://127.0.0.1:", port)}, false)
}

func (b *balanceBed) add(u *balancerUnderTest, http2 bool) {
	for _, pod := range b.clients {
		netns := b.netnsOf(pod)
		transport := &http.Transport{MaxIdleConnsPerHost: 500, Protocols: new(http.Protocols)}
		transport.DialContext = func(ctx context.Context, network, address string) (conn net.Conn, err error) {
			err = host.InNS(netns, func() (err error) {
				conn, err = new(net.Dialer).DialContext(ctx, network, address)
				return err
			})
			return conn, err
		}
		transport.Protocols.SetHTTP1(!http2)
		transport.Protocols.SetUnencryptedHTTP2(http2)
		b.Cleanup(transport.CloseIdleConnections)
		client := &http.Client{Transport: transport, Timeout: 10 * time.Second}
		b.eventually(u.name, func() string {
			resp, err := client.Get(u.url)
			if err != nil {
				return err.Error()
			}
			resp.Body.Close()
			return ""
		})
		transport.CloseIdleConnections() // It may predate the proxy.
		u.clients = append(u.clients, client)
	}
	b.balancers = append(b.balancers, u)
}

// offer sends each balancer a multiple of east's capacity, with the same Poisson
// arrivals, whether or not earlier requests have returned.
func (b *balanceBed) offer(load float64, length time.Duration) []offered {
	results := make([]offered, len(b.balancers))
	chance := rand.New(rand.NewPCG(1, 2))
	began := time.Now()
	var requests sync.WaitGroup
	for at := time.Duration(0); at < length; at += time.Duration(chance.ExpFloat64() / (load * localCapacity) * 1e9) {
		wait.SleepErr(b.Context(), at-time.Since(began))
		client := chance.IntN(len(b.clients))
		for _, i := range chance.Perm(len(b.balancers)) {
			u := b.balancers[i]
			r := &offeredRequest{at: at}
			results[i] = append(results[i], r)
			requests.Go(func() {
				defer u.open.Add(-1)
				if u.open.Add(1) > maxOpenRequests {
					r.took = queueTimeout
					return
				}
				if resp, err := u.clients[client].Get(u.url); err == nil {
					resp.Body.Close()
					r.ok, r.local = resp.StatusCode == http.StatusOK, resp.Header.Get(testbed.ServedByHeader) == "east"
				}
				r.took = time.Since(began) - r.at
			})
		}
	}
	requests.Wait()
	return results
}

type offeredRequest struct {
	at, took  time.Duration
	ok, local bool
}

type offered []*offeredRequest

func (o offered) between(from, to time.Duration) offered {
	return slices.DeleteFunc(slices.Clone(o), func(r *offeredRequest) bool { return r.at < from || r.at >= to })
}

func (o offered) percent(is func(*offeredRequest) bool) float64 {
	return 100 - 100*float64(len(slices.DeleteFunc(slices.Clone(o), is)))/float64(len(o))
}

func (o offered) local() float64  { return o.percent(func(r *offeredRequest) bool { return r.local }) }
func (o offered) failed() float64 { return o.percent(func(r *offeredRequest) bool { return !r.ok }) }

// p99 is in milliseconds.
func (o offered) p99() float64 {
	sorted := slices.SortedFunc(slices.Values(o), func(a, b *offeredRequest) int { return int(a.took - b.took) })
	return 1000 * sorted[len(o)*99/100].took.Seconds()
}
