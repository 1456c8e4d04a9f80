package testbed

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/netip"
	"time"

	"causeway/identity"
	"causeway/internal/wait"
	"causeway/testbed/internal/kubeapi"
	"causeway/testbed/internal/plan"

	"golang.org/x/sync/errgroup"
)

const (
	// ScaleDir is the default test-bed directory for [Scale].
	ScaleDir = "/run/causeway/scale"

	// sliceEndpoints is how many endpoints Kubernetes' controller puts into an EndpointSlice.
	sliceEndpoints = 100
	// scaleWriters is the number of concurrent writers to the API server.
	scaleWriters = 16
	// fillTimeout limits writing the objects and syncing the agents.
	fillTimeout = 30 * time.Minute
	// maxLargest is the number of available pod addresses, which limits a Service's size.
	maxLargest = 60_000
)

// ScaleOptions configures [Scale]. Numeric fields have no defaults.
type ScaleOptions struct {
	// Dir is the test-bed's directory. The default is [ScaleDir].
	Dir string
	// Services is the number of global services in one cluster, Endpoints their
	// total endpoint count, and Largest that of the first service.
	Services, Endpoints, Largest int
	// Alone is the number of changes measured individually, about two per second.
	// Row is the number made in a burst, at Rate per second.
	Alone, Row int
	Rate       float64
	// Peers, if not 0, replaces Kubernetes with that many peer clusters. Their
	// entries are written straight into their etcds, and one agent imports them.
	Peers int
	// Nodes is the minimum number of nodes in all Peers together. By default they
	// have only as many as their endpoints need.
	Nodes int
	// Bundle is an optional file for the last agent's support bundle, whose
	// profiles cover the burst.
	Bundle string
	// Inspect, if set, replaces the measurement of changes. It needs Peers, and is called once
	// the agent has imported them.
	Inspect func(ctx context.Context, node identity.NodeName) error
	// KubernetesProgram and Binary as in [Options].
	KubernetesProgram, Binary string
	// Progress, if set, is called after each step. Calls are serialized.
	Progress func(Event)
}

func (o *ScaleOptions) validate() error {
	switch {
	case o.Services < 1 || o.Largest < 1 || o.Largest > maxLargest:
		return fmt.Errorf("scale needs at least one service, and the largest must have 1 to %d endpoints", maxLargest)
	case (o.Services == 1 && o.Endpoints != o.Largest) || o.Endpoints < o.Largest+o.Services-1:
		return errors.New("too few endpoints: the total must cover the largest service, plus at least one for each other service")
	case o.Peers < 0 || o.Peers > min(maxDirectPeers, o.Services):
		return fmt.Errorf("scale supports up to %d peers, each with at least one service", maxDirectPeers)
	case o.Peers > 0 && (o.Services > o.Peers*maxPeerServices || o.Endpoints > o.Peers*maxPeerEndpoints):
		return fmt.Errorf("a peer has room for %d services and %d endpoints: use more peers", maxPeerServices, maxPeerEndpoints)
	case o.Nodes < 0 || o.Nodes > o.Peers*maxPeerNodes:
		return fmt.Errorf("nodes are added to peers, and a peer has room for %d: use more peers", maxPeerNodes)
	case o.Alone < 0 || o.Row < 0 || (o.Row > 0 && !(o.Rate > 0)):
		return errors.New("specify the number of endpoint changes and their rate per second")
	}
	return nil
}

// ScaleResult holds the measurements of [Scale].
type ScaleResult struct {
	Services  int `json:"services"`
	Endpoints int `json:"endpoints"`
	Largest   int `json:"largest"`
	// Agents holds the exporter, another agent in its cluster, and a remote agent.
	// With ScaleOptions.Peers, it holds only the last.
	Agents []ScaleAgent `json:"agents"`
	// Nodes and Stores describe the peers of ScaleOptions.Peers.
	Nodes  int          `json:"nodes,omitempty"`
	Stores []ScaleStore `json:"stores,omitempty"`
}

// ScaleAgent is one agent's resource usage.
type ScaleAgent struct {
	Node string `json:"node"`
	// Part is the agent's role in a change: "publishes", "beside" or "elsewhere".
	Part string `json:"part"`
	// RSSBytes and MapBytes are the memory use of the process and its BPF maps.
	RSSBytes uint64 `json:"rssBytes"`
	MapBytes uint64 `json:"mapBytes"`
	// PeakRSSBytes is the highest RSS since the agent started, and FinalRSSBytes
	// the RSS after all changes.
	PeakRSSBytes  uint64 `json:"peakRSSBytes"`
	FinalRSSBytes uint64 `json:"finalRSSBytes"`
	// Sync is measured only with ScaleOptions.Peers.
	Sync *ScaleSync `json:"sync,omitempty"`
	// IdleCPU is the fraction of one CPU used while nothing changes.
	IdleCPU float64 `json:"idleCPU"`
	// Alone and Row are the cost per individual and burst change, or nil if not
	// measured.
	Alone *ChangeCost `json:"alone,omitempty"`
	Row   *ChangeCost `json:"row,omitempty"`
}

// ChangeCost is an agent's cost per endpoint change, above its idle usage.
type ChangeCost struct {
	// CPUMS is the mean CPU time in milliseconds. MedianCPUMS is the median, for
	// individually measured changes only.
	CPUMS       float64 `json:"cpuMs"`
	MedianCPUMS float64 `json:"medianCpuMs,omitempty"`
	// SentBytes counts the TCP bytes sent to both clusters' etcd.
	SentBytes float64 `json:"sentBytes"`
	// KernelMS is the latency from the API server write to this node's BPF maps,
	// for individually measured changes only.
	KernelMS *Distribution `json:"kernelMs,omitempty"`
}

// Scale measures agents' resource usage with many services and endpoints, and
// the cost of one endpoint change. It runs two Kubernetes clusters on a
// dedicated test-bed, unless o.Peers is set.
func Scale(ctx context.Context, o ScaleOptions) (*ScaleResult, error) {
	if err := o.validate(); err != nil {
		return nil, err
	}
	if o.Dir == "" {
		o.Dir = ScaleDir
	}
	if o.Peers > 0 {
		return scaleDirect(ctx, o)
	}
	bed, err := Up(ctx, Options{
		Dir: o.Dir, Clusters: []string{"west", "east"}, Nodes: 2, Kubernetes: true, KubernetesProgram: o.KubernetesProgram, Binary: o.Binary, Ephemeral: true, Progress: o.Progress,
	})
	if err != nil {
		return nil, err
	}
	result, err := scaleBench{bed}.measureScale(ctx, "west", o)
	// Clean up even if ctx has ended, as after Ctrl-C.
	return result, errors.Join(err, bed.Down(context.WithoutCancel(ctx)))
}

// scaleBench measures the agents of a running bed under a large state.
type scaleBench struct{ *Bed }

// measureScale fills a cluster of the bed, and measures.
func (b scaleBench) measureScale(ctx context.Context, cluster string, o ScaleOptions) (*ScaleResult, error) {
	s, err := b.readState()
	if err != nil {
		return nil, err
	}
	c, err := s.cluster(cluster)
	if err != nil {
		return nil, err
	}
	api, err := b.controlPlanes.kubernetesAPI(c)
	if err != nil {
		return nil, err
	}
	defer api.HTTP.CloseIdleConnections()
	api.HTTP.Timeout = time.Minute
	api.HTTP.Transport.(*http.Transport).MaxIdleConnsPerHost = scaleWriters
	tell := progress(o.Progress)
	f := &scaleObjects{o: o, api: api, cluster: c}
	frontend, err := f.write(ctx)
	if err != nil {
		return nil, err
	}
	tell("%s with %s are in the API server of %s", count(o.Services, "service"), count(o.Endpoints, "endpoint"), cluster)
	if err := b.waitFilled(ctx, s, o); err != nil {
		return nil, err
	}
	tell("every agent and datapath has them")
	m := &scaleMeasurement{bed: b.Bed, state: s, o: o, setReady: f.change, frontend: frontend}
	defer m.close()
	if err := m.watch(ctx, c); err != nil {
		return nil, err
	}
	return m.run(ctx, tell)
}

// waitFilled waits until every agent has all endpoints in its BPF maps.
func (b scaleBench) waitFilled(ctx context.Context, s *State, o ScaleOptions) error {
	ctx, cancel := context.WithTimeoutCause(ctx, fillTimeout, fmt.Errorf("not every agent had all endpoints within %v", fillTimeout))
	defer cancel()
	return eachNode(ctx, s, func(ctx context.Context, _ *State, c *ClusterState, n *NodeState) error {
		return b.pollScale(ctx, identity.NodeName{Cluster: c.Name, Node: n.Name}, map[string]int{"targets": o.Endpoints})
	})
}

// pollScale waits until an agent has applied at least the given number of rows of
// each table. Status scans the targets, so it is not requested often.
func (b scaleBench) pollScale(ctx context.Context, n identity.NodeName, rows map[string]int) error {
	client := b.Client(n.Cluster, n.Node)
	defer client.Close()
	for {
		began := time.Now()
		status, err := client.Status(ctx)
		for name, want := range rows {
			if err != nil {
				break
			}
			if t := status.Tables[name]; t.Rows < want || t.Pending+t.Errors > 0 {
				err = fmt.Errorf("it has applied %d of %d %s, and reports %q", t.Rows-t.Pending-t.Errors, want, name, status.Problems)
			}
		}
		if err == nil {
			return nil
		}
		if wait.SleepErr(ctx, time.Second/2+2*time.Since(began)) != nil {
			return fmt.Errorf("agent %s: %w", n, errors.Join(context.Cause(ctx), err))
		}
	}
}

// scaleObjects generates the objects for a cluster's API server.
type scaleObjects struct {
	o       ScaleOptions
	api     *kubeapi.Client
	cluster *ClusterState
}

// write creates all Services and endpoints, and returns the largest Service's address.
func (f *scaleObjects) write(ctx context.Context) (frontend netip.AddrPort, err error) {
	ctx, cancel := context.WithTimeoutCause(ctx, fillTimeout, fmt.Errorf("not all objects were written within %v", fillTimeout))
	defer cancel()
	namespace := map[string]any{"metadata": map[string]any{"name": plan.ScaleNamespace}}
	if err := f.api.Send(ctx, http.MethodPost, "/api/v1/namespaces", jsonType, namespace, nil); err != nil {
		return frontend, err
	}
	g, ctx := errgroup.WithContext(ctx)
	g.SetLimit(scaleWriters)
	others := f.o.Endpoints - f.o.Largest
	// before returns the total endpoint count of Services 1 to n, which split the
	// remainder equally.
	before := func(n int) int { return others * n / max(f.o.Services-1, 1) }
	for i := range f.o.Services {
		from := 0
		size := f.o.Largest
		if i > 0 {
			from, size = f.o.Largest+before(i-1), before(i)-before(i-1)
		}
		g.Go(func() error {
			address, err := f.service(ctx, i, from, size)
			if i == 0 {
				frontend = netip.AddrPortFrom(address, 80)
			}
			return err
		})
	}
	return frontend, g.Wait()
}

const jsonType = "application/json"

func serviceNumber(i int) string { return fmt.Sprintf("shop-%05d", i) }

// service writes one service with the endpoints from..from+size, and returns its address.
func (f *scaleObjects) service(ctx context.Context, number, from, size int) (netip.Addr, error) {
	name := serviceNumber(number)
	var made struct {
		Spec struct{ ClusterIP netip.Addr }
	}
	err := f.api.Send(ctx, http.MethodPost, "/api/v1/namespaces/"+plan.ScaleNamespace+"/services", jsonType, map[string]any{
		"metadata": map[string]any{"name": name, "annotations": map[string]string{"service.cilium.io/global": "true"}},
		"spec":     map[string]any{"ports": []any{map[string]any{"name": "http", "port": 80, "targetPort": 8080}}},
	}, &made)
	if err != nil {
		return netip.Addr{}, err
	}
	for at := 0; at < size; at += sliceEndpoints {
		if err := f.api.Send(ctx, http.MethodPost, slicesPath, jsonType, f.slice(name, at/sliceEndpoints, from+at, min(sliceEndpoints, size-at)), nil); err != nil {
			return netip.Addr{}, err
		}
	}
	return made.Spec.ClusterIP, nil
}

const slicesPath = "/apis/discovery.k8s.io/v1/namespaces/" + plan.ScaleNamespace + "/endpointslices"

func sliceOf(service string, n int) string { return fmt.Sprintf("%s-%03d", service, n) }

// slice returns an EndpointSlice like those of Kubernetes' controller, except for
// the nodes: the bed's cannot hold that many pods.
func (f *scaleObjects) slice(service string, n, from, size int) map[string]any {
	endpoints := make([]any, size)
	for i := range endpoints {
		number := from + i
		endpoints[i] = map[string]any{
			"addresses":  []string{f.address(number).String()},
			"conditions": map[string]bool{"ready": true, "serving": true, "terminating": false},
			"targetRef":  map[string]string{"kind": "Pod", "namespace": plan.ScaleNamespace, "name": fmt.Sprintf("%s-5d4f8c7b9-%05d", service, i), "uid": fmt.Sprintf("00000000-0000-4000-8000-%012d", number)},
		}
	}
	return map[string]any{
		"metadata":    map[string]any{"name": sliceOf(service, n), "labels": map[string]string{"kubernetes.io/service-name": service}},
		"addressType": "IPv4", "endpoints": endpoints,
		"ports": []any{map[string]any{"name": "http", "port": 8080, "protocol": "TCP"}},
	}
}

// address returns an endpoint's IP in the cluster's pod CIDR, outside the nodes'
// CIDRs. Services share addresses, because endpoints may outnumber them.
func (f *scaleObjects) address(number int) netip.Addr {
	base := f.cluster.Nodes[0].PodCIDRs[0].Addr().As4()
	offset := 16<<8 + number%maxLargest
	return netip.AddrFrom4([4]byte{base[0], base[1], byte(offset >> 8), byte(offset)})
}

// change removes or restores an endpoint of the largest Service.
func (f *scaleObjects) change(ctx context.Context, endpoint int, ready bool) error {
	path := slicesPath + "/" + sliceOf(serviceNumber(0), endpoint/sliceEndpoints)
	at := fmt.Sprintf("/endpoints/%d/conditions/", endpoint%sliceEndpoints)
	return f.api.Send(ctx, http.MethodPatch, path, "application/json-patch+json", []any{
		map[string]any{"op": "replace", "path": at + "ready", "value": ready}, map[string]any{"op": "replace", "path": at + "serving", "value": ready},
	}, nil)
}
