//go:build linux

package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/vishvananda/netns"

	"causeway/testbed/internal/benchgate"
)

const (
	burstPods = 100
	// burstWorkloads is the number of new identities, as if of so many Deployments.
	burstWorkloads = 10
	burstTimeout   = 10 * time.Minute
	// connectTimeout ends before the kernel repeats a SYN, so that a lost one is counted.
	connectTimeout = 500 * time.Millisecond
)

// burstScenario has the policies that isolate the new pods, and let them reach the other node.
var burstScenario = scenario{otherNode, true}

// A burst starts many pods on one node at once. It calls the CNI plugin as a runtime does. The
// kubelet is stopped meanwhile, because starting containers would take most of the two CPUs.
type burst struct {
	bed     *bed
	scope   scope
	plugin  *cniPlugin
	server  netip.AddrPort
	pods    []*sandbox
	lost    atomic.Int64
	retried atomic.Int64
}

// burstResult has the times until the last pod had connected, and until all were deleted.
type burstResult struct {
	started, deleted time.Duration
	// The CPU times are per ADD.
	pluginCPU, nodeCPU time.Duration
	lost, retried      int64
}

func compareBursts(ctx context.Context, _ options, beds [sides]*bed) error {
	var results [sides]burstResult
	fmt.Printf("| %d pods | Until all have connected | CPU per ADD: plugin, agent | Lost SYNs | Failed ADDs | All DELs |\n", burstPods)
	fmt.Println("|---|---|---|---|---|---|")
	for _, s := range []side{causeway, cilium} {
		log.Printf("%v: starting %d pods", beds[s], burstPods)
		r, err := beds[s].measureBurst(ctx)
		if err != nil {
			return fmt.Errorf("%v: %w", beds[s], err)
		}

		results[s] = r
		fmt.Printf("| %v | %.2f s | %.1f ms, %.1f ms | %d | %d | %.2f s |\n", beds[s], r.started.Seconds(),
			1000*r.pluginCPU.Seconds(), 1000*r.nodeCPU.Seconds(), r.lost, r.retried, r.deleted.Seconds())
	}

	ours := results[causeway]
	atMost := func(target float64) benchgate.Gate { return benchgate.Gate{Target: target, LowerIsBetter: true} }
	return errors.Join(
		atMost(3).Check(os.Stdout, "the burst's time in s", ours.started.Seconds()),
		atMost(0.5).Check(os.Stdout, "its ratio to Cilium's", ours.started.Seconds()/results[cilium].started.Seconds()),
		atMost(20).Check(os.Stdout, "the CPU time per ADD in ms", 1000*(ours.pluginCPU+ours.nodeCPU).Seconds()),
	)
}

func (b *bed) measureBurst(ctx context.Context) (r burstResult, err error) {
	ctx, cancel := context.WithTimeout(ctx, burstTimeout)
	defer cancel()
	u := &burst{bed: b, scope: scope{cluster, burstScenario.namespace()}}
	if u.plugin, err = b.openPlugin(ctx, node1); err != nil {
		return r, err
	}
	defer u.plugin.node.Close()

	listener, err := u.listen(ctx)
	if err != nil {
		return r, err
	}
	defer listener.Close()

	defer func() { err = errors.Join(err, u.cleanUp(context.WithoutCancel(ctx))) }()
	if err := u.createPods(ctx); err != nil {
		return r, err
	}
	return u.run(ctx)
}

// listen opens a port that the policies allow, in the server pod on the other node.
func (u *burst) listen(ctx context.Context) (listener net.Listener, err error) {
	address, err := u.bed.get(ctx, u.scope, "pod/far", "{.status.podIP}")
	if err != nil {
		return nil, err
	}
	if u.server, err = netip.ParseAddrPort(fmt.Sprint(address, ":", burstScenario.port(0))); err != nil {
		return nil, err
	}

	cgroup, pid, err := u.bed.container(ctx, u.scope, "pod/far")
	if err != nil {
		return nil, err
	}
	defer cgroup.Close()
	ns, err := netns.GetFromPath("/proc/" + pid + "/ns/net")
	if err != nil {
		return nil, err
	}
	defer ns.Close()

	// The kernel completes the handshakes, so nothing needs to accept them.
	err = inNamespace(ns, func() (err error) {
		listener, err = net.Listen("tcp", u.server.String())
		return err
	})
	return listener, err
}

const burstPodManifest = `---
apiVersion: v1
kind: Pod
metadata: {name: burst-%d, labels: {burst: "true", role: client, app: app-%d-%d}}
spec:
  nodeName: node1
  automountServiceAccountToken: false
  containers: [{name: load, image: debian}]
`

// createPods creates the Pod objects and their network namespaces.
func (u *burst) createPods(ctx context.Context) error {
	var manifest strings.Builder
	run := time.Now().Unix() // A kept test-bed still has the last run's identities.
	for i := range burstPods {
		fmt.Fprintf(&manifest, burstPodManifest, i, run, i%burstWorkloads)
	}
	create := u.bed.kubectl(ctx, u.scope, "create", "-f", "-", "-o", `jsonpath={.metadata.name}/{.metadata.uid}{"\n"}`)
	create.Stdin = strings.NewReader(manifest.String())
	if err := sequence(u.bed.testbed(ctx, "kill", "kubelet", node1)); err != nil {
		return err
	}
	created, err := output(create)
	if err != nil {
		return err
	}

	for line := range strings.FieldsSeq(created) {
		name, uid, _ := strings.Cut(line, "/")
		pod, err := newSandbox(u.scope.namespace, name, uid)
		if err != nil {
			return err
		}
		u.pods = append(u.pods, pod)
	}
	if len(u.pods) != burstPods {
		return fmt.Errorf("kubectl created %d of %d pods", len(u.pods), burstPods)
	}
	return pause(ctx, 2*time.Second) // The agents read the Pods, as they do while images are pulled.
}

func (u *burst) run(ctx context.Context) (r burstResult, err error) {
	before, err := u.nodeCPU()
	if err != nil {
		return r, err
	}
	if r.started, err = u.forAll(ctx, u.start); err != nil {
		return r, err
	}
	after, err := u.nodeCPU()
	if err != nil {
		return r, err
	}

	r.nodeCPU = (after - before) / burstPods
	r.pluginCPU = time.Duration(u.plugin.cpu.Load()) / burstPods
	r.lost = u.lost.Load()
	r.retried = u.retried.Load()
	r.deleted, err = u.forAll(ctx, func(ctx context.Context, pod *sandbox) error { return u.plugin.call(ctx, "DEL", pod) })
	return r, err
}

// nodeCPU returns the CPU time of all that runs on the node, which is mostly its agent.
func (u *burst) nodeCPU() (time.Duration, error) {
	state, err := u.bed.state()
	if err != nil {
		return 0, err
	}
	used, err := readField(filepath.Join(state.CgroupRoot, node1, "cpu.stat"), "usage_usec")
	return time.Duration(used) * time.Microsecond, err
}

// forAll does something for all pods at once, and returns how long that took.
func (u *burst) forAll(ctx context.Context, do func(context.Context, *sandbox) error) (time.Duration, error) {
	errs := make([]error, len(u.pods))
	began := time.Now()
	var wg sync.WaitGroup
	for i, pod := range u.pods {
		wg.Go(func() { errs[i] = do(ctx, pod) })
	}
	wg.Wait()
	return time.Since(began), errors.Join(errs...)
}

// start adds a pod, and then connects from it. Like a kubelet, it repeats a failed ADD.
func (u *burst) start(ctx context.Context, pod *sandbox) error {
	for err := u.plugin.call(ctx, "ADD", pod); err != nil; err = u.plugin.call(ctx, "ADD", pod) {
		u.retried.Add(1)
		_ = u.plugin.call(ctx, "DEL", pod) // The next ADD reports what remains wrong.
		if pause(ctx, time.Second) != nil {
			return err
		}
	}

	return inNamespace(pod.netns, func() error {
		for {
			conn, err := net.DialTimeout("tcp", u.server.String(), connectTimeout)
			if err == nil {
				return conn.Close()
			}
			u.lost.Add(1)
			if pause(ctx, time.Millisecond) != nil {
				return fmt.Errorf("pod %s: %w", pod.name, err)
			}
		}
	})
}

func (u *burst) cleanUp(ctx context.Context) error {
	for _, pod := range u.pods {
		pod.netns.Close()
	}
	return sequence(u.bed.kubectl(ctx, u.scope, "delete", "pods", "--selector=burst", "--force", "--grace-period=0", "--wait=false"),
		u.bed.testbed(ctx, "start", "kubelet", node1))
}
