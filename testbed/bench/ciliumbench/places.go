//go:build linux

package main

import (
	"context"
	"fmt"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
)

// Addresses of a test-bed's first cluster; see docs/develop/testbed.md#kubernetes-test-bed.
const (
	podCIDR      = "10.1.0.0/16"
	node1Address = "172.29.1.11"
	node2Address = "172.29.1.12"
	node1Public  = "198.18.1.11"
	node2Public  = "198.18.1.12"
	worldAddress = "198.51.100.10"
)

// route starts the workers that a scenario needs on this side.
func (b *bed) route(ctx context.Context, sc scenario) (r route, err error) {
	var client, server, address string
	from := scope{cluster, sc.namespace()}
	to := from
	if b.mesh {
		from.cluster = east
		to.cluster = west
	}
	if b.bare() {
		// Bare nodes have no pods or Services, so clients connect to the
		// server's node directly.
		ends := [paths][3]string{
			sameNode:  {node1, node1, node1Address},
			otherNode: {node1, node2, node2Address},
			clusterIP: {node1, node2, node2Address},
			nodePort:  {world, node2, node2Public},
			external:  {node1, world, worldAddress},
		}[sc.path]
		client = ends[0]
		server = ends[1]
		address = ends[2]
	} else {
		client = "pod/client"
		server = "pod/far"
		switch sc.path {
		case sameNode:
			server = "pod/near"
			fallthrough
		case otherNode:
			address, err = b.get(ctx, to, server, "{.status.podIP}")
		case clusterIP:
			address, err = b.get(ctx, from, "service/cluster-ip", "{.spec.clusterIP}")
		case nodePort:
			client = world
			address = node1Public
			r.portOffset = nodePortOffset
		case external:
			server = world
			address = worldAddress
		}
		if err != nil {
			return r, err
		}
	}
	if r.address, err = netip.ParseAddr(address); err != nil {
		return r, err
	}
	if r.client, err = b.worker(ctx, workerKey{from, client, false}); err != nil {
		return r, err
	}
	r.server, err = b.worker(ctx, workerKey{to, server, true})
	return r, err
}

type workerKey struct {
	scope  scope
	place  string // pod/NAME, or a place of "testbed exec"
	server bool
}

func (b *bed) worker(ctx context.Context, key workerKey) (*worker, error) {
	if w := b.workers[key]; w != nil {
		return w, nil
	}
	enter := b.testbed(ctx, "exec", key.place, "--")
	if strings.HasPrefix(key.place, "pod/") {
		// "kubectl exec" would put the API server between the samples. The
		// cgroup matters for socket load balancing.
		cgroup, pid, err := b.container(ctx, key.scope, key.place)
		if err != nil {
			return nil, err
		}
		defer cgroup.Close()
		enter = exec.CommandContext(ctx, "nsenter", "--net", "--target", pid)
		enter.SysProcAttr = &syscall.SysProcAttr{UseCgroupFD: true, CgroupFD: int(cgroup.Fd())}
	}
	w, err := startWorker(enter, b.String())
	if err != nil {
		return nil, fmt.Errorf("starting a worker in %s: %w", key.place, err)
	}
	if b.workers == nil {
		b.workers = map[workerKey]*worker{}
	}
	b.workers[key] = w
	return w, nil
}

func (b *bed) stopWorkers() {
	for _, w := range b.workers {
		w.stop()
	}
	b.workers = nil
}

// container returns the cgroup and a process of a pod's container.
func (b *bed) container(ctx context.Context, in scope, pod string) (cgroup *os.File, pid string, err error) {
	state, err := b.state()
	if err != nil {
		return nil, "", err
	}
	dir, err := b.get(ctx, in, pod, "{.spec.nodeName}/pods/pod{.metadata.uid}/{.spec.containers[0].name}")
	if err != nil {
		return nil, "", err
	}
	dir = filepath.Join(state.CgroupRoot, in.cluster, dir)
	procs, err := os.ReadFile(filepath.Join(dir, "cgroup.procs"))
	if err != nil {
		return nil, "", err
	}
	pid, _, _ = strings.Cut(string(procs), "\n")
	cgroup, err = os.Open(dir)
	return cgroup, pid, err
}
