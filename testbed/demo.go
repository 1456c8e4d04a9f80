package testbed

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"time"

	"causeway/identity"
	"causeway/observe/api"

	"golang.org/x/sync/errgroup"
)

// DemoOptions configures [Demo].
type DemoOptions struct {
	// Dir is the directory of the demo's test-bed. The default is [DemoDir].
	Dir string
	// Requests is the number of requests per client and phase.
	Requests int
	// Samples is the number of cross-cluster endpoint propagation measurements.
	Samples int
	// IPv6 makes clients use the service's IPv6 address, and so its IPv6 backends.
	IPv6 bool
	// Encryption is the encryption mode. By default all traffic is encrypted.
	Encryption identity.Encryption
	// NodeCredentials is as in [Options].
	NodeCredentials bool
	// Report, if set, receives progress events. Calls are serialized.
	Report func(DemoEvent)
}

// DemoEvent reports the start, progress or result of a step.
type DemoEvent struct {
	// Step describes the step.
	Step string
	// Done is true for the last event of a step.
	Done bool
	// Err is why the step failed.
	Err error
	// Detail optionally describes the result.
	Detail string
	// Took is the duration of a step that is done.
	Took time.Duration
}

// DemoResult holds the demo's results.
type DemoResult struct {
	OK       bool `json:"ok"`
	Clusters int  `json:"clusters"`
	Nodes    int  `json:"nodes"`
	Pods     int  `json:"pods"`
	// SetupMS is the time until the service first responded, in milliseconds.
	SetupMS     int64           `json:"setupMs"`
	Traffic     []DemoTraffic   `json:"traffic"`
	Propagation DemoPropagation `json:"propagationMs"`
	// GRPC has one connection balanced at L4, and then one at L7.
	GRPC []DemoGRPC `json:"grpc,omitempty"`
	// Failover is nil if the demo ended before it was measured.
	Failover *DemoFailover `json:"failover,omitempty"`
	// CleanedUp is true if the demo left nothing on this machine.
	CleanedUp bool `json:"cleanedUp"`
}

// The demo's clusters, nodes and pods. The first cluster's backends are removed
// and restored. Propagation is measured from the last cluster to the first.
// The last cluster is killed at the end.
var demoClusters = []string{"east", "west"}

const (
	demoNodes = 2
	// shopPort is the service's port, backendPort that of the servers behind it.
	shopPort    = 80
	backendPort = 8080
	// settleTimeout limits the wait for a change to reach every node's BPF maps.
	settleTimeout = 10 * time.Second
)

// shopManifest is the service of the demo, the same in each cluster. It takes
// the annotations.
const shopManifest = `apiVersion: v1
kind: Service
metadata:
  name: shop
  namespace: default
  annotations: {%s}
spec:
  ipFamilyPolicy: PreferDualStack
  selector: {app: shop}
  ports: [{port: 80, targetPort: 8080}]
`

// demo is one run.
type demo struct {
	o      DemoOptions
	bed    *Bed
	kernel *demoMaps
	result DemoResult
	// shop holds the service's address in each cluster.
	shop map[string]netip.Addr
}

// Demo demonstrates a two-cluster mesh on a dedicated test-bed, which it always
// removes afterwards. It first cleans up after any killed earlier run. On error
// it also returns the partial result.
func Demo(ctx context.Context, o DemoOptions) (DemoResult, error) {
	if o.Dir == "" {
		o.Dir = DemoDir
	}
	d := &demo{o: o, result: DemoResult{Traffic: []DemoTraffic{}}}
	err := d.run(ctx)
	if d.kernel != nil {
		err = errors.Join(err, d.kernel.close())
	}
	if d.bed != nil {
		// Clean up even if ctx has ended, as after Ctrl-C.
		err = errors.Join(err, d.step(context.WithoutCancel(ctx), "take everything down", d.takeDown))
	}
	d.result.OK = err == nil
	return d.result, err
}

func (d *demo) run(ctx context.Context) error {
	began := time.Now()
	if err := d.up(ctx); err != nil {
		return err
	}
	if err := d.step(ctx, "start servers and clients in pods of both clusters", d.startPods); err != nil {
		return err
	}
	if err := d.step(ctx, "declare the global service shop in both clusters", d.applyService); err != nil {
		return err
	}
	d.result.SetupMS = time.Since(began).Milliseconds()
	if err := d.traffic(ctx); err != nil {
		return err
	}

	// The kill is last, because the other steps need both clusters.
	steps := []struct {
		text string
		run  func(context.Context) (string, error)
	}{
		{propagationStep, d.measurePropagation},
		{"make gRPC calls on one connection from east: one server gets them all", d.balancePerConnection},
		{"annotate shop with lb-l7 and call again: both clusters share one connection's calls", d.balancePerCall},
		{"kill the cluster west under gRPC calls and new L4 connections", d.killUnderTraffic},
	}
	for _, s := range steps {
		err := d.step(ctx, s.text, s.run)
		if err != nil {
			return err
		}
	}
	return nil
}

// step runs and reports one step. Its function returns the detail to print.
func (d *demo) step(ctx context.Context, text string, fn func(context.Context) (string, error)) error {
	began := time.Now()
	d.report(DemoEvent{Step: text})
	detail, err := fn(ctx)
	d.report(DemoEvent{Step: text, Done: true, Err: err, Detail: detail, Took: time.Since(began)})
	if err != nil {
		return d.explain(ctx, fmt.Errorf("%s: %w", text, err))
	}
	return nil
}

func (d *demo) report(e DemoEvent) {
	if d.o.Report != nil {
		d.o.Report(e)
	}
}

// explain adds the agents' last warnings, because their logs are removed with the bed.
func (d *demo) explain(ctx context.Context, err error) error {
	if d.bed == nil || ctx.Err() != nil {
		return err
	}
	for _, c := range demoClusters {
		for n := 1; n <= demoNodes; n++ {
			path := d.bed.AgentLog(c, nodeName(n))
			for _, line := range recentWarnings(path) {
				err = fmt.Errorf("%w\n  %s/%s: %s", err, c, nodeName(n), line)
			}
		}
	}
	return err
}

// recentWarnings returns the last warnings and errors in an agent's log.
func recentWarnings(path string) (lines []string) {
	for _, line := range logTail(path, 50) {
		if strings.Contains(line, "level=WARN") || strings.Contains(line, "level=ERROR") {
			lines = append(lines, strings.TrimSpace(line))
		}
	}
	return lines[max(0, len(lines)-3):]
}

func (d *demo) up(ctx context.Context) error {
	left, err := Leftovers(d.o.Dir)
	if err != nil {
		return err
	}
	return d.step(ctx, "bring up two clusters of two nodes", func(ctx context.Context) (string, error) {
		bed, err := Up(ctx, Options{Dir: d.o.Dir, Clusters: demoClusters, Nodes: demoNodes, Encryption: d.o.Encryption, NodeCredentials: d.o.NodeCredentials, Ephemeral: true})
		if err != nil {
			return "", err
		}
		d.bed = bed
		d.result.Clusters = len(demoClusters)
		d.result.Nodes = len(demoClusters) * demoNodes
		if len(left) > 0 {
			return "removed the leftovers of an earlier run", nil
		}
		return "one namespace and agent per node, one etcd per cluster", nil
	})
}

// startPods starts the servers on every node, and a client in each cluster.
func (d *demo) startPods(ctx context.Context) (string, error) {
	g, ctx := errgroup.WithContext(ctx)
	for _, c := range demoClusters {
		g.Go(func() error { return d.startServers(ctx, c) })
		g.Go(func() error {
			_, err := d.bed.RunPod(ctx, PodSpec{Cluster: c, Node: nodeName(1), Name: "client", Labels: map[string]string{"app": "client"}, Command: []string{"sleep", "infinity"}})
			return err
		})
	}
	if err := g.Wait(); err != nil {
		return "", err
	}
	pods, err := d.bed.Pods()
	d.result.Pods = len(pods)
	return fmt.Sprintf("%d pods, one namespace each", len(pods)), err
}

func serverName(n int) string { return fmt.Sprintf("shop-%d", n) }

// startServers starts a server on each node of a cluster.
func (d *demo) startServers(ctx context.Context, cluster string) error {
	g, ctx := errgroup.WithContext(ctx)
	for n := 1; n <= demoNodes; n++ {
		g.Go(func() error {
			_, err := d.bed.RunPod(ctx, PodSpec{
				Cluster: cluster, Node: nodeName(n), Name: serverName(n), Labels: map[string]string{"app": "shop"}, ReadyPort: backendPort,
				Command: []string{"clustermesh", "testbed", "serve", "--name", cluster + "/" + serverName(n), "--listen", fmt.Sprintf(":%d", backendPort)},
			})
			return err
		})
	}
	return g.Wait()
}

func (d *demo) stopServers(ctx context.Context, cluster string) error {
	g, ctx := errgroup.WithContext(ctx)
	for n := 1; n <= demoNodes; n++ {
		g.Go(func() error {
			_, err := d.bed.DeletePod(ctx, cluster, serverName(n), DefaultGrace)
			return err
		})
	}
	return g.Wait()
}

// declare applies a service of the shop's servers in each cluster, and returns its addresses.
func (d *demo) declare(ctx context.Context, name, annotations string) (map[string]netip.Addr, error) {
	manifest := strings.Replace(fmt.Sprintf(shopManifest, annotations), "name: shop", "name: "+name, 1)
	addresses := map[string]netip.Addr{}
	for _, c := range demoClusters {
		client := d.bed.Client(c, nodeName(1))
		results, err := client.ApplyServices(ctx, []byte(manifest))
		client.Close()
		if err != nil {
			return nil, fmt.Errorf("in %s: %w", c, err)
		}

		addresses[c], err = serviceAddress(results, d.o.IPv6)
		if err != nil {
			return nil, fmt.Errorf("in %s: %w", c, err)
		}
	}
	return addresses, nil
}

// applyService declares the service in each cluster, and waits until every node translates its addresses.
func (d *demo) applyService(ctx context.Context) (_ string, err error) {
	d.shop, err = d.declare(ctx, "shop", shopGlobal)
	if err != nil {
		return "", err
	}

	d.kernel, err = openDemoMaps(d.bed)
	if err != nil {
		return "", err
	}
	detail := fmt.Sprintf("east reaches it at %s, west at %s", d.shop["east"], d.shop["west"])
	return detail, d.waitServers(ctx, d.shop, map[string]int{"east": demoNodes, "west": demoNodes})
}

// serviceAddress returns a cluster's address of one family for the applied service.
func serviceAddress(results []api.ServiceResult, ipv6 bool) (netip.Addr, error) {
	if len(results) == 1 {
		for _, text := range results[0].ClusterIPs {
			if ip, err := netip.ParseAddr(text); err == nil && ip.Is6() == ipv6 {
				return ip, nil
			}
		}
	}
	family := "IPv4"
	if ipv6 {
		family = "IPv6"
	}
	return netip.Addr{}, fmt.Errorf("the agent assigned no %s address to the service: %+v", family, results)
}

// takeDown removes the bed and checks for leftovers.
func (d *demo) takeDown(ctx context.Context) (string, error) {
	if err := d.bed.Down(ctx); err != nil {
		return "", err
	}
	left, err := Leftovers(d.o.Dir)
	if err != nil {
		return "", err
	}
	running, err := processesFrom(d.o.Dir)
	if err != nil {
		return "", err
	}
	left = append(left, running...)
	if len(left) > 0 {
		return "", fmt.Errorf("still there: %s", strings.Join(left, ", "))
	}
	d.result.CleanedUp = true
	return "no namespace, interface, BPF pin, mount, cgroup, process or file is left", nil
}

// processesFrom lists the processes whose program is or was in dir.
func processesFrom(dir string) (list []string, err error) {
	programs, err := filepath.Glob("/proc/[0-9]*/exe")
	if err != nil {
		return nil, err
	}
	for _, link := range programs {
		// Exited processes and kernel threads have no executable.
		if program, err := os.Readlink(link); err == nil && strings.HasPrefix(program, dir+"/") {
			list = append(list, "process "+string(bytes.TrimSuffix([]byte(link[len("/proc/"):]), []byte("/exe"))))
		}
	}
	return list, nil
}
