// Package tunneltest creates the network namespaces in which the tunnel's tests run.
package tunneltest

import (
	"net"
	"net/netip"
	"runtime"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netns"
	"golang.org/x/sys/unix"

	"causeway/internal/dev/testenv"
	"causeway/internal/dev/testenv/settle"
)

var Self = netip.MustParseAddr("172.29.1.10")

// InNode runs f in a new network namespace, where eth0 has the address self and
// an MTU of 1500.
func InNode(t *testing.T, f func()) {
	t.Helper()
	testenv.Root(t)
	done := make(chan struct{})
	go func() {
		defer close(done)
		runtime.LockOSThread() // Never unlocked: the thread ends, and the namespace with it.
		must(t, unix.Unshare(unix.CLONE_NEWNET))
		link := &netlink.Veth{LinkAttrs: Attrs("eth0"), PeerName: "peer"}
		must(t, netlink.LinkAdd(link))
		addr, err := netlink.ParseAddr(Self.String() + "/16")
		must(t, err)
		must(t, netlink.AddrAdd(link, addr))
		must(t, netlink.LinkSetUp(link))
		f()
	}()
	<-done
}

func Attrs(name string) netlink.LinkAttrs {
	a := netlink.NewLinkAttrs()
	a.Name = name
	return a
}

func MustCIDR(s string) *net.IPNet {
	_, n, err := net.ParseCIDR(s)
	if err != nil {
		panic(err)
	}
	return n
}

// In runs f in a namespace.
func In(t testing.TB, space netns.NsHandle, f func()) {
	t.Helper()
	done := make(chan struct{})
	go func() {
		defer close(done)
		runtime.LockOSThread() // never unlocked: the thread ends with its goroutine
		if err := netns.Set(space); err != nil {
			t.Error(err)
			return
		}
		f()
	}()
	<-done
}

// NewNamespace creates a network namespace for the duration of the test.
func NewNamespace(t testing.TB) netns.NsHandle {
	t.Helper()
	made := make(chan netns.NsHandle)
	go func() {
		runtime.LockOSThread() // never unlocked: the thread ends with its goroutine
		must(t, unix.Unshare(unix.CLONE_NEWNET))
		settle.DisableDAD(t)
		h, err := netns.Get()
		must(t, err)
		lo, err := netlink.LinkByName("lo")
		must(t, err)
		must(t, netlink.LinkSetUp(lo))
		made <- h
	}()
	h := <-made
	t.Cleanup(func() { h.Close() })
	return h
}

// AwaitReady waits until the namespaces' interfaces and addresses carry traffic.
func AwaitReady(t testing.TB, spaces ...netns.NsHandle) {
	t.Helper()
	for _, space := range spaces {
		In(t, space, func() { settle.Links(t) })
	}
}

// Timeout bounds the wait for events that are immediate on an idle machine.
const Timeout = time.Minute

// Log forwards log output to the test's log.
type Log struct{ T testing.TB }

func (l Log) Write(p []byte) (int, error) {
	l.T.Logf("%s", p)
	return len(p), nil
}

// must reports an error without ending the goroutine, which is not the test's.
func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Error(err)
	}
}

// A process's namespace is that of its main thread, so reserve that thread: the
// tests move theirs into other namespaces.
func init() { runtime.LockOSThread() }
