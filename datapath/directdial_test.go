package datapath_test

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"testing"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"causeway/internal/dev/testenv"
	"causeway/k8s/directdial"
	"causeway/lb"
)

// The API server has withdrawn its endpoint and returned, which only kube-proxy knows.
func TestAgentSkipsTheServiceTable(t *testing.T) {
	testenv.Tools(t, "nft")
	n := newMesh(t, options{}, 1).nodes[0]
	server := n.addPod(300).serveIdentify()
	n.openShop(lb.AffinityNone)
	n.ns.do(t, func() {
		must(t, netlink.RouteAdd(&netlink.Route{Gw: net.IPv4(172, 29, 0, 1)}))
	})
	n.ns.command(t, "nft", fmt.Sprintf(`table ip kube-proxy { chain out {
		type nat hook output priority -100; ip daddr %s tcp dport 80 dnat to %s; }; }`,
		shop.Addr(), netip.AddrPortFrom(server.addr(), 7080)))
	n.join()

	dial := func(from namespace, dialer net.Dialer) (err error) {
		from.do(t, func() {
			var conn net.Conn
			dialer.Timeout = packetTimeout
			conn, err = dialer.Dial("tcp", shop.String())
			if err == nil {
				conn.Close()
			}
		})
		return err
	}
	direct := net.Dialer{Control: directdial.SkipTranslation}

	if err := dial(n.ns, direct); err != nil {
		t.Errorf("the agent: %v", err)
	}
	if err := dial(n.ns, net.Dialer{}); !errors.Is(err, unix.ECONNREFUSED) {
		t.Errorf("another host process is not refused: %v", err)
	}
	if err := dial(n.addPod(301).ns, direct); !errors.Is(err, unix.ECONNREFUSED) {
		t.Errorf("a pod that sets the tag is not refused: %v", err)
	}
}
