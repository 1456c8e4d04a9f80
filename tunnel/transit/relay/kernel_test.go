package relay_test

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"net"
	"runtime"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netns"
	"golang.org/x/sys/unix"
	"golang.zx2c4.com/wireguard/wgctrl"
	"golang.zx2c4.com/wireguard/wgctrl/wgtypes"

	"causeway/internal/dev/testenv"
)

// inNamespace runs f on a thread of its own in a network namespace.
func inNamespace(ns netns.NsHandle, f func() error) error {
	done := make(chan error)
	go func() {
		runtime.LockOSThread() // The thread ends with the goroutine.
		err := netns.Set(ns)
		if err == nil {
			err = f()
		}
		done <- err
	}()
	return <-done
}

// kernelWireGuard replaces a node's socket for slot 0 with a kernel device in a
// new namespace. The device's UDP socket stays in the test's namespace.
func kernelWireGuard(t *testing.T, n, peer *node, key, peerKey wgtypes.Key, address string) (ns netns.NsHandle) {
	own, err := netns.Get()
	must(t, err)
	defer own.Close()
	must(t, inNamespace(own, func() (err error) {
		ns, err = netns.New()
		return err
	}))
	t.Cleanup(func() { ns.Close() })
	link := &netlink.Wireguard{Name: "wg0", MTU: 1392, Namespace: netlink.NsFd(ns)}
	if err := netlink.LinkAdd(link); errors.Is(err, unix.EOPNOTSUPP) {
		testenv.KernelLacks(t, "WireGuard")
	} else {
		must(t, err)
	}
	n.wireGuard[0].Close()
	must(t, inNamespace(ns, func() error {
		client, err := wgctrl.New()
		if err != nil {
			return err
		}
		defer client.Close()
		link, err := netlink.LinkByName("wg0")
		if err != nil {
			return err
		}
		ip, err := netlink.ParseAddr(address + "/24")
		if err != nil {
			return err
		}
		return errors.Join(client.ConfigureDevice("wg0", wgtypes.Config{
			PrivateKey: &key, ListenPort: new(int(n.self.WireGuardPorts[0])),
			Peers: []wgtypes.PeerConfig{{
				PublicKey: peerKey.PublicKey(), Endpoint: net.UDPAddrFromAddrPort(n.client.Endpoint(peer.name(), 0)),
				AllowedIPs: []net.IPNet{*ip.IPNet},
			}},
		}), netlink.AddrAdd(link, ip), netlink.LinkSetUp(link))
	}))
	return ns
}

func TestKernelWireGuard(t *testing.T) {
	testenv.Root(t)
	east := newCluster(t, "east", 1, 1, 1, true)
	west := newCluster(t, "west", 2, 1, 1, false)
	a := east.nodes[0]
	b := west.nodes[0]
	join(west, east, a.exposed().String())
	// On an emulated machine, a datagram takes longer than reaches waits.
	testenv.Eventually(t, "the link is up", func() bool { return a.client.Up("west") && b.client.Up("east") })
	keyA := wgtypes.Key(datagram(32))
	keyB := wgtypes.Key(datagram(32))
	server := kernelWireGuard(t, a, b, keyA, keyB, "192.0.2.1")
	client := kernelWireGuard(t, b, a, keyB, keyA, "192.0.2.2")

	var listener net.Listener
	must(t, inNamespace(server, func() (err error) {
		listener, err = net.Listen("tcp", "192.0.2.1:80")
		return err
	}))
	defer listener.Close()
	go func() {
		if conn, err := listener.Accept(); err == nil {
			defer conn.Close()
			_, _ = io.Copy(conn, conn)
		}
	}()
	var conn net.Conn
	must(t, inNamespace(client, func() (err error) {
		conn, err = net.DialTimeout("tcp", "192.0.2.1:80", 4*testTimeout)
		return err
	}))
	defer conn.Close()
	must(t, conn.SetDeadline(time.Now().Add(4*testTimeout)))
	sent := datagram(1 << 20)
	go conn.Write(sent)
	if got, err := io.ReadAll(io.LimitReader(conn, int64(len(sent)))); err != nil || !bytes.Equal(got, sent) {
		t.Fatalf("%d bytes came back: %v", len(got), err)
	}
	// WireGuard roams to the source of received packets.
	must(t, inNamespace(server, func() error {
		control, err := wgctrl.New()
		if err != nil {
			return err
		}
		defer control.Close()
		device, err := control.Device("wg0")
		if want := a.client.Endpoint(b.name(), 0).String(); err == nil && device.Peers[0].Endpoint.String() != want {
			err = fmt.Errorf("the endpoint is %s, want %s", device.Peers[0].Endpoint, want)
		}
		return err
	}))
}
