//go:build linux

package main

import (
	"context"
	"fmt"
	"net/netip"
	"os/exec"
	"strings"
	"time"
)

// The client is in east. The mesh's own control plane runs on each node1.
const (
	east, west = "east", "west"
	workerNode = west + "/node2"
)

var (
	meshSides    = [sides]string{"unencrypted", "clustermesh", "encrypted"}
	meshNodes    = []string{east + "/node1", west + "/node1", workerNode}
	meshScenario = scenario{path: clusterIP}
)

func meshScope(cluster string) scope { return scope{cluster, meshScenario.namespace()} }

const webManifest = `---
apiVersion: apps/v1
kind: Deployment
metadata: {name: web-%[2]s}
spec:
  selector: {matchLabels: {name: web, node: %[2]s}}
  template:
    metadata: {labels: {name: web, node: %[2]s}}
    spec:
      nodeName: %[2]s
      automountServiceAccountToken: false
      containers:
      - name: web
        image: causeway/serve
        args: [--name, %[1]s/%[2]s]
        readinessProbe: {tcpSocket: {port: 8080}, periodSeconds: 2, timeoutSeconds: 10}
`

const globalServiceManifest = `---
apiVersion: v1
kind: Service
metadata: {name: %v, annotations: {service.cilium.io/global: "true"}}
spec: {selector: {%s}, ports: [%s]}
`

const sliceManifest = `---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata: {name: moving, labels: {kubernetes.io/service-name: moving}}
addressType: IPv4
ports: [{name: http, port: 8080}]
`

// meshManifest returns a cluster's objects, which are the same on all sides. The
// Service cluster-ip has one backend in west, web has one on each node, and moving
// has whichever the benchmark writes into its EndpointSlice.
func meshManifest(cluster string) string {
	var m strings.Builder
	fmt.Fprintf(&m, namespaceManifest, meshScenario.namespace())
	fmt.Fprintf(&m, webManifest, cluster, "node1")
	if cluster == east {
		fmt.Fprintf(&m, podManifest, "client", "client", "node1")
	} else {
		fmt.Fprintf(&m, webManifest, cluster, "node2")
		fmt.Fprintf(&m, podManifest, "far", "server", "node2")
		m.WriteString(sliceManifest)
	}
	var ports []string
	for i := range allowedPorts + 1 {
		ports = append(ports, fmt.Sprintf("{name: p%d, port: %d}", i, meshScenario.port(i)))
	}
	fmt.Fprintf(&m, globalServiceManifest, clusterIP, "name: far", strings.Join(ports, ", "))
	fmt.Fprintf(&m, globalServiceManifest, "web", "name: web", "{name: http, port: 8080}")
	fmt.Fprintf(&m, globalServiceManifest, "moving", "", "{name: http, port: 8080}")
	return m.String()
}

func (b *bed) setUpMesh(ctx context.Context, o options) error {
	flags := []string{"--bare"}
	if b.side == cilium {
		flags = append(ciliumFlags(o), "--cilium-mesh")
	}
	err := b.up(ctx, o, append(flags, "--clusters", east+","+west, "--nodes=1")...)
	if err == nil && b.side != cilium {
		err = b.installCauseway(ctx)
	}
	if err != nil {
		return err
	}
	// The node that will die comes last, so that it gets no control plane pod.
	err = sequence(b.testbed(ctx, "add", "node", west), b.kubectl(ctx, meshScope(west), "wait", "node/node2", "--for=condition=Ready", readyTimeout))
	if err != nil {
		return err
	}
	for _, c := range []string{east, west} {
		if err := b.deploy(ctx, meshScope(c), meshManifest(c)); err != nil {
			return err
		}
		if err := sequence(b.awaitRollout(ctx, c)); err != nil {
			return err
		}
	}
	defer b.stopWorkers()
	web, err := b.serviceClient(ctx, "web")
	if err != nil {
		return err
	}
	return web.await(meshNodes...)
}

func (b *bed) awaitRollout(ctx context.Context, cluster string) *exec.Cmd {
	return b.kubectl(ctx, meshScope(cluster), "rollout", "status", "deployments", readyTimeout)
}

func (b *bed) installCauseway(ctx context.Context) error {
	for i, c := range []string{east, west} {
		args := []string{"install", "--context", c, "--cluster-id", fmt.Sprint(i + 1), "--flows", readyTimeout}
		if b.side != encrypted {
			args = append(args, "--encryption=off")
		}
		if err := sequence(b.program(ctx, "clustermesh", args...)); err != nil {
			return err
		}
	}
	return sequence(b.program(ctx, "clustermesh", "connect", "--context", east, "--to", west))
}

// A serviceClient sends HTTP requests from east's client pod to a global Service.
type serviceClient struct {
	*worker
	address netip.AddrPort
}

func (b *bed) serviceClient(ctx context.Context, service string) (c serviceClient, err error) {
	address, err := b.get(ctx, meshScope(east), "service/"+service, "{.spec.clusterIP}:{.spec.ports[0].port}")
	if err != nil {
		return c, err
	}
	if c.address, err = netip.ParseAddrPort(address); err != nil {
		return c, err
	}
	c.worker, err = b.worker(ctx, workerKey{scope: meshScope(east), place: "pod/client"})
	return c, err
}

// await returns once the web pod on each of the nodes has responded.
func (c serviceClient) await(nodes ...string) error {
	for _, node := range nodes {
		if _, err := c.call(request{Op: opAwait, Address: c.address, Backend: node, Length: 2 * time.Minute}); err != nil {
			return err
		}
	}
	return nil
}
