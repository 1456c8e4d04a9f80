package e2e

import (
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"

	"causeway/testbed/internal/host"
)

// startSidecar intercepts a pod's connections to port 80, as Istio does. It reports
// each original destination, and connects to it from a port that is exempt.
func (m *matrixBed) startSidecar(p *matrixPod) <-chan netip.AddrPort {
	var l net.Listener
	m.must(host.InNS(p.netns, func() (err error) {
		l, err = net.Listen("tcp4", "127.0.0.1:15001")
		return err
	}))
	m.Cleanup(func() { l.Close() })
	m.inPodNetwork(p, `nft 'table ip sidecar { chain out { type nat hook output priority -100;
	tcp dport { 80, 8080 } meta mark != 1337 redirect to :15001; }; }'`)
	m.Cleanup(func() { m.inPodNetwork(p, "nft delete table ip sidecar") })
	originals := make(chan netip.AddrPort, 1)
	go func() {
		for {
			conn, err := l.Accept()
			if err != nil {
				return
			}
			to := originalDestination(conn.(*net.TCPConn))
			select {
			case originals <- to:
			default:
			}
			go relayMarked(conn, p.netns, to)
		}
	}()
	return originals
}

func originalDestination(conn *net.TCPConn) (to netip.AddrPort) {
	if raw, err := conn.SyscallConn(); err == nil {
		raw.Control(func(fd uintptr) {
			// The struct has room for a sockaddr_in.
			if a, err := unix.GetsockoptIPv6Mreq(int(fd), unix.SOL_IP, unix.SO_ORIGINAL_DST); err == nil {
				to = netip.AddrPortFrom(netip.AddrFrom4([4]byte(a.Multiaddr[4:8])), uint16(a.Multiaddr[2])<<8|uint16(a.Multiaddr[3]))
			}
		})
	}
	return to
}

func relayMarked(conn net.Conn, netns string, to netip.AddrPort) {
	defer conn.Close()
	dialer := net.Dialer{Timeout: matrixTimeout, Control: func(_, _ string, raw syscall.RawConn) error {
		return raw.Control(func(fd uintptr) { unix.SetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_MARK, 1337) })
	}}
	var upstream net.Conn
	if host.InNS(netns, func() (err error) { upstream, err = dialer.Dial("tcp", to.String()); return err }) != nil {
		return
	}
	defer upstream.Close()
	go io.Copy(conn, upstream)
	io.Copy(upstream, conn)
}

func (m *matrixBed) checkSidecar() {
	k := m.kubernetes()
	shop := m.service("shop", "app: backend", "")
	originals := m.startSidecar(m.stranger)
	seesClusterIP := func(want bool) func() error {
		return func() error {
			err := m.connected(m.stranger, shop, func(conn net.Conn) error { _, err := servedOn(conn, "/"); return err })
			select {
			case to := <-originals:
				if err == nil && (to == shop) != want {
					err = fmt.Errorf("SO_ORIGINAL_DST is %s, and the cluster IP %s", to, shop)
				}
				m.Logf("SO_ORIGINAL_DST: %s", to)
			default:
				err = errors.Join(err, errors.New("the sidecar got no connection"))
			}
			return err
		}
	}
	m.await("without the annotation", seesClusterIP(false))
	k.kubectl("--context", "east", "annotate", "pod", m.stranger.name, "causeway.io/sidecar=true")
	m.await("with the annotation", seesClusterIP(true))
	m.await("through the sidecar", func() error { return m.reaches(m.stranger, shop, m.backends...) })
}

func (m *matrixBed) checkLocalRedirect() {
	k := m.kubernetes()
	local := m.backends[0]
	remote := m.backends[1]
	service := m.localService("upstream", "pod: "+remote.name, "")
	address := netip.MustParseAddrPort("198.51.100.53:80")
	policy := func(name, frontend string) string {
		return fmt.Sprintf(`{apiVersion: cilium.io/v2, kind: CiliumLocalRedirectPolicy, metadata: {name: %s},
  spec: {skipRedirectFromBackend: %t, redirectFrontend: {%s}, redirectBackend: {
    localEndpointSelector: {matchLabels: {pod: %s}}, toPorts: [{port: "%d", protocol: TCP}]}}}`,
			name, name == "service", frontend, local.name, backendPort)
	}
	m.apply("east", policy("service", "serviceMatcher: {serviceName: upstream, namespace: default}"),
		policy("address", `addressMatcher: {ip: 198.51.100.53, toPorts: [{port: "80", protocol: TCP}]}`))
	m.await("the redirects", func() error {
		return errors.Join(m.reaches(m.client, service, local), m.reaches(m.client, address, local),
			m.reaches(local, service, remote))
	})
	m.await("a node without the pod", func() error { return m.reaches(remote, service, remote) })
	k.kubectl("--context", "east", "delete", "clrp", "service")
	m.await("after its deletion", func() error { return m.reaches(m.client, service, remote) })
}

// localService creates a Service that is not global, and returns its address.
func (m *matrixBed) localService(name, selector, annotations string) netip.AddrPort {
	m.apply("east", strings.Replace(m.serviceManifest(name, selector, annotations), `"true"`, `"false"`, 1))
	ip, err := m.platform.clusterIP(m.Context(), "east", name)
	m.must(err)
	return netip.AddrPortFrom(ip, 80)
}
