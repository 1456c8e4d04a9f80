package main

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"causeway/testbed/bench/internal/clibed"
)

const nodeService = `{apiVersion: v1, kind: Service,
  metadata: {name: %[1]s, annotations: {service.cilium.io/lb-l7: enabled}},
  spec: {selector: {app: %[1]s}, ports: [{port: 8080, appProtocol: http}]}}`

const nodePolicies = `
{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: other},
  spec: {podSelector: {matchLabels: {app: other}}, policyTypes: [Ingress]}}
---
{apiVersion: cilium.io/v2, kind: CiliumNetworkPolicy, metadata: {name: http},
  spec: {endpointSelector: {matchLabels: {app: server3}}, ingress: [{fromEndpoints: [{matchLabels: {app: client3}}],
    toPorts: [{ports: [{port: "8080", protocol: TCP}], rules: {http: [{method: GET, path: /small}]}}]}]}}
---
{apiVersion: cilium.io/v2, kind: CiliumNetworkPolicy, metadata: {name: dns},
  spec: {endpointSelector: {matchLabels: {app: resolver}}, egress: [
    {toEndpoints: [{matchLabels: {app: names}}],
      toPorts: [{ports: [{port: "53", protocol: UDP}], rules: {dns: [{matchPattern: "*.example.com"}]}}]},
    {toFQDNs: [{matchPattern: "*.example.com"}]}]}}
`

// setUp starts the pods, and waits until every way works. Proxies run on the first CPU.
func (n *nodeBench) setUp(ctx context.Context) error {
	server := []string{"taskset", "-c", "1", n.self, "-role", "pod-server"}
	idle := []string{"sleep", "infinity"}
	ips := map[string]string{}
	for _, pod := range []struct {
		node, name string
		command    []string
	}{
		{"node1", "server1", server}, {"node1", "client1", idle},
		{"node2", "server2", server}, {"node2", "client2", idle}, {"node2", "other", idle},
		{"node3", "server3", server}, {"node3", "client3", idle}, {"node3", "names", server}, {"node3", "resolver", idle},
	} {
		ip, err := n.RunPod(ctx, "east/"+pod.node, pod.name, pod.name, pod.command...)
		if err != nil {
			return err
		}
		ips[pod.name] = ip
	}

	if err := n.startBaselines(ctx, ips["server1"]); err != nil {
		return err
	}
	if err := n.Apply(ctx, "east/node1", "policy", nodePolicies); err != nil {
		return err
	}
	for i, name := range []string{viaService, viaPolicyNode} {
		if err := n.addService(ctx, name, strconv.Itoa(i+1)); err != nil {
			return err
		}
	}

	pid, err := n.proxyOf(ctx, "node3")
	if err != nil {
		return err
	}
	n.ways[viaHTTPRule] = way{"client3", ips["server3"] + ":" + podPort, pid}
	n.ways[viaDNSRule] = way{"resolver", ips["names"] + ":53", pid}
	return n.awaitWays(ctx)
}

func (n *nodeBench) addService(ctx context.Context, name, number string) error {
	node := "node" + number
	if err := n.Apply(ctx, "east/"+node, "service", fmt.Sprintf(nodeService, "server"+number)); err != nil {
		return err
	}
	ip, err := n.ServiceIP(ctx, "east/"+node, "server"+number)
	if err != nil {
		return err
	}

	pid, err := n.proxyOf(ctx, node)
	n.ways[name] = way{"client" + number, ip + ":" + podPort, pid}
	return err
}

// proxyOf waits for a node's proxy, and moves it to the first CPU.
func (n *nodeBench) proxyOf(ctx context.Context, node string) (pid int, err error) {
	err = clibed.Eventually(ctx, time.Minute, func() error {
		pid, err = n.Process("proxy", "east/"+node)
		return err
	})
	if err == nil {
		_, err = clibed.Output(exec.CommandContext(ctx, "taskset", "--all-tasks", "--pid", "1", strconv.Itoa(pid)))
	}
	return pid, err
}

// startBaselines runs HAProxy, and dnsmasq without a cache, as pods in front of a server.
func (n *nodeBench) startBaselines(ctx context.Context, server string) error {
	dir, err := os.MkdirTemp("", "causeway-bench")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	config := filepath.Join(dir, haproxyFile)
	text := fmt.Sprintf("%slisten http1\n  bind :%s\n  server a %s:%[2]s\n", haproxyDefaults, podPort, server)
	if err := os.WriteFile(config, []byte(text), 0o600); err != nil {
		return err
	}

	for _, b := range []struct {
		name, port string
		command    []string
	}{
		{viaHAProxy, podPort, []string{"haproxy", "-f", config}},
		{viaDNSForwarder, "53", []string{
			"dnsmasq", "--keep-in-foreground", "--conf-file=/dev/null", "--pid-file=", "--no-resolv", "--no-hosts",
			"--cache-size=0", "--server=" + server,
		}},
	} {
		pidFile := filepath.Join(dir, b.name)
		command := append([]string{"sh", "-c", `echo $$ >"$0"; exec taskset -c 0 "$@"`, pidFile}, b.command...)
		ip, err := n.RunPod(ctx, "east/node1", strings.ToLower(b.name), "baseline", command...)
		if err != nil {
			return err
		}

		w := way{client: "client1", target: ip + ":" + b.port}
		err = clibed.Eventually(ctx, time.Minute, func() (err error) {
			text, _ := os.ReadFile(pidFile)
			w.pid, err = strconv.Atoi(strings.TrimSpace(string(text)))
			return err
		})
		if err != nil {
			return err
		}
		n.ways[b.name] = w
	}
	return n.awaitWays(ctx)
}

func (n *nodeBench) awaitWays(ctx context.Context) error {
	for name, w := range n.ways {
		load := busyLoad
		if strings.HasSuffix(w.target, ":53") {
			load = queryLoad
		}
		err := clibed.Eventually(ctx, time.Minute, func() error {
			_, err := n.cost(ctx, load, w, 100*time.Millisecond)
			return err
		})
		if err != nil {
			return fmt.Errorf("%s: %w", name, err)
		}
	}
	return nil
}
