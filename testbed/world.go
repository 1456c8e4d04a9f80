package testbed

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"causeway/testbed/internal/host"
	"causeway/testbed/internal/plan"
	"causeway/testbed/internal/traffic"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netns"
	"golang.org/x/sys/unix"
)

// The world is a public network with one external host. Every node has a second
// interface on it, with its default route. The host has no routes to pods or
// Services. Only beds with Kubernetes have a world.

const (
	worldName = "world"
	// publicName is a node's interface on the public network.
	publicName = "eth1"
)

func (l layout) worldNS() string                { return l.id + "-" + worldName }
func (l layout) worldFile(name string) string   { return l.path(worldName, name) }
func (s *State) worldCgroup(part string) string { return s.cgroup(filepath.Join(worldName, part)) }

// makeWorld creates the external host, which is also the public network's switch,
// and connects all nodes.
func (fb *fabric) makeWorld(s *State) error {
	if err := createNS(fb.worldNS()); err != nil {
		return err
	}
	err := host.WithHandle(fb.worldNS(), func(h *netlink.Handle) error {
		attrs := netlink.NewLinkAttrs()
		attrs.Name = plan.BridgeName
		attrs.MTU = underlayMTU
		// A bridge without its own MAC address changes it when nodes come and go.
		attrs.HardwareAddr = macOf(fb.worldNS(), plan.BridgeName)
		snooping := false
		if err := h.LinkAdd(&netlink.Bridge{LinkAttrs: attrs, MulticastSnooping: &snooping}); err != nil {
			return err
		}
		if err := assignAddresses(fb.worldNS(), plan.BridgeName, plan.WorldRouters...); err != nil {
			return err
		}
		for _, a := range plan.WorldHosts {
			if err := assignAddresses(fb.worldNS(), "lo", netip.PrefixFrom(a, a.BitLen())); err != nil {
				return err
			}
		}
		return nil
	})
	if err != nil {
		return fmt.Errorf("creating the external host: %w", err)
	}
	// Like a real router, it reports unknown destinations as unreachable.
	for _, family := range []string{"ipv4/ip_forward", "ipv6/conf/all/forwarding"} {
		if err := host.InNS(fb.worldNS(), func() error {
			return os.WriteFile("/proc/sys/net/"+family,
				[]byte("1"), 0)
		}); err != nil {
			return err
		}
	}
	for _, c := range s.Clusters {
		for _, n := range c.Nodes {
			if err := fb.plugIntoWorld(&c, &n); err != nil {
				return err
			}
		}
	}
	return nil
}

func (fb *fabric) plugIntoWorld(c *ClusterState, n *NodeState) error {
	addresses := plan.PublicAddresses(c.ID, nodeNumber(n.Name))
	if err := fb.plugPublic(fb.nodeNS(c.Name, n.Name), portName(c.Name, n.Name), addresses); err != nil {
		return fmt.Errorf("connecting %s/%s to the external network: %w", c.Name, n.Name, err)
	}
	return nil
}

// plugPublic gives a node its second interface, and its default routes there.
func (fb *fabric) plugPublic(ns, port string, addresses []netip.Prefix) error {
	fd, err := netns.GetFromPath(host.NetnsPath(ns))
	if err != nil {
		return err
	}
	defer fd.Close()
	err = host.WithHandle(fb.worldNS(), func(h *netlink.Handle) error {
		br, err := h.LinkByName(plan.BridgeName)
		if err != nil {
			return err
		}
		attrs := netlink.NewLinkAttrs()
		attrs.Name, attrs.MTU, attrs.MasterIndex, attrs.Flags = port, underlayMTU, br.Attrs().Index, net.FlagUp
		return h.LinkAdd(&netlink.Veth{
			LinkAttrs: attrs, PeerName: publicName, PeerNamespace: netlink.NsFd(int(fd)),
			PeerHardwareAddr: macOf(ns, publicName),
		})
	})
	if err != nil {
		return err
	}
	if err := assignAddresses(ns, publicName, addresses...); err != nil {
		return err
	}
	return host.WithHandle(ns, func(h *netlink.Handle) error {
		for _, router := range plan.WorldRouters {
			if err := h.RouteReplace(&netlink.Route{Gw: router.Addr().AsSlice()}); err != nil {
				return fmt.Errorf("adding the default route via %s: %w", router.Addr(), err)
			}
		}
		return nil
	})
}

// setPublicPorts plugs nodes in or out of the public network, if there is one.
func (l layout) setPublicPorts(ports []string, up bool) error {
	if !fileExists(host.NetnsPath(l.worldNS())) {
		return nil
	}
	return host.WithHandle(l.worldNS(), func(h *netlink.Handle) error {
		for _, port := range ports {
			link, err := h.LinkByName(port)
			if errors.As(err, &netlink.LinkNotFoundError{}) {
				continue // an etcd machine has no such interface
			}
			if err != nil {
				return err
			}
			set := h.LinkSetDown
			if up {
				set = h.LinkSetUp
			}
			if err := set(link); err != nil {
				return fmt.Errorf("setting the public network's port %s: %w", port, err)
			}
		}
		return nil
	})
}

// assignAddresses assigns addresses to an interface of a namespace, and sets it up.
//
// It disables duplicate address detection there. While the link-local address is
// tentative, the kernel cannot resolve neighbors for forwarded packets (see package
// settle), and a real machine is past that when its agent starts. Interfaces that
// the agent creates keep the kernel's default.
func assignAddresses(ns, device string, addresses ...netip.Prefix) error {
	if slices.ContainsFunc(addresses, func(a netip.Prefix) bool { return a.Addr().Is6() }) {
		if err := setSysctls(ns, "ipv6/conf/"+device+"/accept_dad=0"); err != nil {
			return fmt.Errorf("disabling duplicate address detection on %s: %w", device, err)
		}
	}
	return host.WithHandle(ns, func(h *netlink.Handle) error {
		link, err := h.LinkByName(device)
		if err != nil {
			return err
		}
		for _, a := range addresses {
			addr := &netlink.Addr{IPNet: &net.IPNet{IP: a.Addr().AsSlice(), Mask: net.CIDRMask(a.Bits(), a.Addr().BitLen())}}
			if a.Addr().Is6() {
				addr.Flags = unix.IFA_F_NODAD // usable even before the interface has a carrier
			}
			if err := h.AddrAdd(link, addr); err != nil {
				return fmt.Errorf("assigning %s the address %s: %w", device, a, err)
			}
		}
		return h.LinkSetUp(link)
	})
}

// worldZone is the external host's DNS zone. All other names get NXDOMAIN.
const worldZone = `$ORIGIN %s.
@ 60 IN SOA ns.%[1]s. nobody.%[1]s. 1 60 60 60 5
@ 60 IN NS ns.%[1]s.
ns 60 IN A %[2]s
www 60 IN A %[2]s
www 60 IN AAAA %[3]s
`

const worldCorefile = `%s:53 {
    errors
    file %s
}
.:53 {
    errors
    template ANY ANY {
        rcode NXDOMAIN
    }
}
`

// startWorld starts the external host's servers, and waits until they respond.
func (fb *fabric) startWorld(ctx context.Context, s *State) error {
	zone := fb.worldFile("zone")
	corefile := fb.worldFile("Corefile")
	for file, content := range map[string]string{
		zone:     fmt.Sprintf(worldZone, plan.WorldDomain, plan.WorldHosts[0], plan.WorldHosts[1]),
		corefile: fmt.Sprintf(worldCorefile, plan.WorldDomain, zone),
	} {
		if err := writeFile(file, []byte(content), 0o600); err != nil {
			return err
		}
	}
	for _, server := range []struct {
		name string
		argv []string
		port uint16
	}{
		{"dns", []string{filepath.Join(fb.binDir(), "coredns"), "-conf", corefile}, 53},
		{"web", []string{fb.binary(), "testbed", "world"}, 80},
	} {
		cgroup := s.worldCgroup(server.name)
		log := fb.worldFile(server.name + ".log")
		if err := host.MakeCgroup(cgroup); err != nil {
			return err
		}
		p, err := spawn(spec{argv: server.argv, env: fb.environ(""), netns: fb.worldNS(), cgroup: cgroup, log: log})
		if err != nil {
			return err
		}
		if err := fb.store.update(ctx, func(s *State) error { s.World = append(s.World, p); return nil }); err != nil {
			return err
		}
		err = waitHealthy(ctx, server.name+" server outside the clusters", log, p, func(ctx context.Context) error {
			conn, err := dialIn(ctx, fb.worldNS(), "tcp", netip.AddrPortFrom(plan.WorldHosts[0], server.port).String())
			if err == nil {
				conn.Close()
			}
			return err
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// World runs the external host's services other than DNS: [Serve] on port 80,
// and TCP and UDP echo (RFC 862) on port 7.
func World(ctx context.Context) error {
	var echoes sync.WaitGroup
	defer echoes.Wait()
	for _, a := range plan.WorldHosts { // bound separately: a UDP response must come from the request's destination
		at := netip.AddrPortFrom(a, 7).String()
		stream, err := new(net.ListenConfig).Listen(ctx, "tcp", at)
		if err != nil {
			return err
		}
		defer stream.Close()
		packets, err := new(net.ListenConfig).ListenPacket(ctx, "udp", at)
		if err != nil {
			return err
		}
		defer packets.Close()
		echoes.Go(func() { traffic.SendBack(packets) })
		echoes.Go(func() { echoStreams(stream) })
	}
	return Serve(ctx, worldName, ":80", nil)
}

// echoStreams echoes each connection, until the listener is closed.
func echoStreams(ln net.Listener) {
	for {
		conn, err := ln.Accept()
		if errors.Is(err, net.ErrClosed) {
			return
		}
		if err != nil { // too many open files
			time.Sleep(acceptRetry)
			continue
		}
		go func() {
			defer conn.Close()
			_, _ = io.Copy(conn, conn) // the client has gone
		}()
	}
}
