package testbed

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"os"
	"time"

	"causeway/testbed/internal/host"
)

// The control plane's machine has no route to pods, as in managed Kubernetes. The
// API server reaches kubelets, pods and webhooks through a proxy that dials from a
// node, as Konnectivity's agents do:
// https://kubernetes.io/docs/tasks/extend-kubernetes/setup-konnectivity/

const partEgress = "egress"

// egressDial is the dial timeout per node.
const egressDial = 3 * time.Second

// egressSocket is where the API server finds the proxy.
func (l kubeLayout) egressSocket(cluster string) string { return l.path(cluster, "egress.sock") }

const egressConfig = `apiVersion: apiserver.k8s.io/v1beta1
kind: EgressSelectorConfiguration
egressSelections:
- name: cluster
  connection:
    proxyProtocol: HTTPConnect
    transport: {uds: {udsName: %s}}
`

// startEgress starts the process that dials for a cluster's API server. It outlives the API server, as the forwarder does.
func (cr *controlPlaneRunner) startEgress(ctx context.Context, s *State, c *ClusterState) error {
	cgroup := s.cgroup(cgroupPart(c.Name, partEgress))
	if err := host.MakeCgroup(cgroup); err != nil {
		return err
	}
	ln, err := net.ListenUnix("unix", &net.UnixAddr{Name: cr.kube().egressSocket(c.Name), Net: "unix"})
	if err != nil {
		return fmt.Errorf("starting the proxy to the nodes of cluster %s for its API server: %w", c.Name, err)
	}
	ln.SetUnlinkOnClose(false) // the child process now owns the listener
	defer ln.Close()
	f, err := ln.File()
	if err != nil {
		return err
	}
	defer f.Close()
	p, err := spawn(spec{
		argv: []string{cr.binary(), "testbed", "egress", c.Name, "--dir", cr.dir}, env: cr.environ(""), cgroup: cgroup,
		log: cr.kube().partLog(c.Name, partEgress), files: []*os.File{f},
	})
	if err != nil {
		return err
	}
	return cr.recordPart(ctx, c.Name, partEgress, p)
}

// Egress runs an HTTP CONNECT proxy into a cluster's node network, on the
// listener inherited as file descriptor 3, until ctx is canceled. The test-bed
// in dir need not be up yet.
func Egress(ctx context.Context, dir, cluster string) error {
	l, err := newLayout(dir)
	if err != nil {
		return err
	}
	ln, err := inheritedListener()
	if err != nil {
		return err
	}
	server := &http.Server{ReadHeaderTimeout: 10 * time.Second, Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Method != http.MethodConnect {
			http.Error(w, "this proxy supports only CONNECT", http.StatusMethodNotAllowed)
			return
		}
		out, err := dialFromNode(r.Context(), l, cluster, r.RequestURI)
		if err != nil {
			http.Error(w, err.Error(), http.StatusBadGateway)
			return
		}
		defer out.Close()
		in, _, err := http.NewResponseController(w).Hijack()
		if err != nil {
			return
		}
		defer in.Close()
		if _, err := in.Write([]byte("HTTP/1.1 200 OK\r\n\r\n")); err != nil {
			return
		}
		defer context.AfterFunc(ctx, func() { in.Close(); out.Close() })()
		join(in, out)
	})}
	defer context.AfterFunc(ctx, func() { server.Close() })()
	if err := server.Serve(ln); !errors.Is(err, http.ErrServerClosed) {
		return err
	}
	return nil
}

// dialFromNode connects from the first running node that can reach the address.
func dialFromNode(ctx context.Context, l layout, cluster, address string) (net.Conn, error) {
	s, err := l.readState()
	if err != nil {
		return nil, err
	}
	c, err := s.cluster(cluster)
	if err != nil {
		return nil, err
	}
	err = errors.New("no node of the cluster is up")
	for _, n := range c.Nodes {
		if n.Down {
			continue
		}
		var conn net.Conn
		dialing, cancel := context.WithTimeout(ctx, egressDial)
		conn, err = dialIn(dialing, l.nodeNS(cluster, n.Name), "tcp", address)
		cancel()
		if err == nil {
			return conn, nil
		}
	}
	return nil, err
}
