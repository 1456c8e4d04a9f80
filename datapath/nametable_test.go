package datapath_test

import (
	"errors"
	"net/netip"
	"runtime"
	"slices"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"causeway/datapath"
	"causeway/internal/dev/testenv"
	"causeway/policy"
)

// resolver is a pod under an FQDN rule, with a view like that of the DNS proxy.
type resolver struct {
	*pod
	view *datapath.PolicyView
	id   policy.ID
}

func (n *node) addResolver(view *datapath.PolicyView, identity uint16, l7 *policy.L7) resolver {
	r := resolver{pod: n.addPod(identity), view: view}
	for r.id = range r.enforce(policy.Egress, policy.Rule{Peers: []policy.Peer{{Name: "api.example"}}, L7: l7}).Names {
	}
	return r
}

func (n *node) proxyView(t *testing.T) *datapath.PolicyView {
	n.ns.do(t, func() { must(t, n.dp.Policies().Open()) })
	view, err := datapath.OpenPolicyView(n.config.PinDir)
	must(t, err)
	t.Cleanup(func() { view.Close() })
	must(t, view.CacheAnswers())
	return view
}

func resolved(i int) netip.Addr {
	return netip.AddrFrom4([4]byte{198, 18 + byte(i>>16), byte(i >> 8), byte(i)})
}

func (r resolver) resolve(i int, ttl time.Duration) error {
	return errors.Join(
		r.view.RecordAnswer(r.addr(), "api.example.", []netip.Addr{resolved(i)}, ttl),
		r.view.Admit(r.addr(), resolved(i), []policy.ID{r.id}, ttl))
}

// sends runs the pod's program on a datagram, which goes nowhere.
func (r resolver) sends(i int, port uint16) bool {
	p := packet{srcMAC: r.row.MAC, dstMAC: r.row.HostMAC, src: r.addr(), dst: resolved(i), srcPort: port, dstPort: 443}
	verdict, _ := r.node.run(r.node.dp.PodProgram(), p.bytes(), skBuff{Ifindex: uint32(r.row.IfIndex)})
	return verdict != verdictDrop
}

// has reports whether the address is in the map, even if it has expired.
func (r resolver) has(t *testing.T, i int) bool {
	s, err := r.view.Standing(&policy.Flow{Pod: r.addr(), Peer: resolved(i), Began: 1})
	must(t, err)
	return slices.Contains(s.Peers, r.id)
}

func TestFQDNAddressesSurviveChurn(t *testing.T) {
	testenv.Release(t, testenv.Datapath)
	t.Parallel()
	n := newMesh(t, options{}, 1).nodes[0]
	view := n.proxyView(t)
	quiet := n.addResolver(view, 300, nil)
	busy := n.addResolver(view, 301, nil)
	proxied := n.addResolver(view, 302, &policy.L7{HTTP: []policy.HTTP{{}}})
	must(t, quiet.resolve(0, time.Hour))
	all := []resolver{quiet, busy, proxied}
	for _, r := range all {
		must(t, r.resolve(1, 3*time.Second))
		if !r.sends(1, 40000) {
			t.Fatal("a resolved address is denied")
		}
		must(t, r.resolve(2, 3*time.Second))
	}
	next := 10
	sent := time.Now()
	for deadline := time.Now().Add(5 * time.Minute); next < 40_000 || proxied.has(t, 2); next++ {
		must(t, busy.resolve(next, 24*time.Hour-time.Duration(next)*time.Millisecond*10))
		if time.Now().After(deadline) {
			t.Fatal("an expired address is never removed")
		}
		// A proxied UDP flow ends after 30 idle seconds, and an emulated CPU
		// needs longer for this loop.
		if time.Since(sent) > 10*time.Second {
			for _, r := range all {
				r.sends(1, 40000)
			}
			sent = time.Now()
		}
	}
	if !quiet.sends(0, 40001) {
		t.Error("a neighbor's lookups have evicted an address")
	}
	names, err := view.ResolvedNames()
	must(t, err)
	for _, r := range all {
		if !r.sends(1, 40000) || len(names(r.addr(), resolved(1))) != 1 {
			t.Errorf("%s has lost the expired address of an open connection", r.addr())
		}
		if r.sends(1, 40002) {
			t.Errorf("%s opens a new connection to an expired address", r.addr())
		}
	}
	if busy.has(t, 10) || !busy.has(t, next-1500) {
		t.Error("the busy pod should lose its oldest addresses, although its newest expire first")
	}
	if u := n.usage(t, "fqdn-addresses"); u.Heaviest != busy.addr() || u.Used != u.HeaviestUsed+3 ||
		int(u.Lost) < next-10-u.HeaviestUsed {
		t.Errorf("after %d lookups by %s: %+v", next-10, busy.addr(), u)
	}
	n.ns.do(t, func() { must(t, n.dp.Endpoints().Delete(t.Context(), busy.row)) })
	for _, name := range []string{"fqdn-addresses", "dns-answers"} {
		if u := n.usage(t, name); u.Used != 3 {
			t.Errorf("after the busy pod's deletion: %+v, want the 3 entries of the others", u)
		}
	}
}

// A pod over its share waits for a sweep of the addresses and the connections. The
// limits are in CPU time, which a busy machine does not prolong.
func TestFQDNSweepIsBrief(t *testing.T) {
	testenv.Release(t, testenv.Policy)
	testenv.WithoutRace(t, "it limits CPU time")
	t.Parallel()
	const (
		connections  = 20_000
		lookups      = 40_000      // more than the node has room for
		longestLimit = time.Second // about three times the measured figure
		// meanLimit fails if sweeps are no longer rare.
		meanLimit = time.Millisecond
	)

	n := newMesh(t, options{}, 1).nodes[0]
	view := n.proxyView(t)
	var pods []resolver
	for id := range uint16(4) {
		pods = append(pods, n.addResolver(view, 300+id, nil))
	}
	must(t, pods[0].resolve(0, time.Hour))
	for port := range uint16(connections) {
		pods[0].sends(0, 1024+port)
	}

	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	var longest, total time.Duration
	for i := 1; i <= lookups; i++ {
		before := threadCPUTime(t)
		must(t, pods[i%len(pods)].resolve(i, time.Hour))
		took := threadCPUTime(t) - before
		longest = max(longest, took)
		total += took
	}

	if n.usage(t, "fqdn-addresses").Lost == 0 {
		t.Fatal("no pod has exceeded its share")
	}
	mean := total / lookups
	t.Logf("the longest lookup took %v of CPU time, and the mean %v", longest, mean)
	if longest > longestLimit || mean > meanLimit {
		t.Errorf("the limits are %v and %v", longestLimit, meanLimit)
	}
}

func threadCPUTime(t *testing.T) time.Duration {
	var used unix.Timespec
	must(t, unix.ClockGettime(unix.CLOCK_THREAD_CPUTIME_ID, &used))
	return time.Duration(used.Nano())
}

func TestFQDNShareInUseIsRejected(t *testing.T) {
	testenv.Release(t, testenv.Policy)
	t.Parallel()
	n := newMesh(t, options{}, 1).nodes[0]
	view := n.proxyView(t)
	for id := range uint16(5) {
		r := n.addResolver(view, 300+id, nil)
		count := 0
		var err error
		for ; err == nil && count < 10_000; count++ {
			err = r.resolve(count, time.Hour)
			if r.sends(count, 40000) != (err == nil) {
				t.Fatalf("pod %d, address %d: the verdict contradicts the error %v", id, count, err)
			}
		}
		if !errors.As(err, new(interface{ OverShare() })) || count < 500 || !r.has(t, 0) {
			t.Fatalf("pod %d gets %d addresses, and then %v", id, count, err)
		}
		must(t, r.resolve(0, 2*time.Hour)) // It can still renew them.
	}
}

func TestFQDNAddressesInheritedFull(t *testing.T) {
	testenv.Release(t, testenv.Policy)
	t.Parallel()
	n := newMesh(t, options{}, 1).nodes[0]
	view := n.proxyView(t)
	quiet := n.addResolver(view, 300, nil)
	busy := n.addResolver(view, 301, nil)
	for i := range 33_000 {
		must(t, view.AdmitUncounted(busy.row.IfIndex, resolved(i), busy.id))
	}
	must(t, view.AdmitUncounted(quiet.row.IfIndex, resolved(0), quiet.id))
	for i := range 1500 {
		must(t, quiet.resolve(1+i, time.Hour))
	}
	for i := range 35_000 {
		must(t, busy.resolve(40_000+i, time.Hour))
	}
	for i := range 1501 {
		if !quiet.has(t, i) {
			t.Fatalf("address %d of a pod within its share is lost", i)
		}
	}
}
