package e2e

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os/exec"
	"slices"
	"strings"
	"sync"

	"causeway/observe/api"
	"causeway/testbed"
	"causeway/testbed/internal/host"
)

// databaseIP is an otherwise unused address in the network of east's nodes.
func databaseIP(underlay testbed.Underlay) netip.Addr {
	if underlay == testbed.UnderlayIPv6 {
		return addr("fd00:172:29:1::98")
	}
	return addr("172.29.1.98")
}

// closedPort has a listener on the external backend, but is in no EndpointSlice.
const closedPort = 9090

// externalBed offers a server in east's network to a client in west.
type externalBed struct {
	*matrixBed
	// server has only a name, an IP and a network namespace.
	server, peer *matrixPod
}

// withDatabase serves on east's neighbor, at its spare IP.
func withDatabase(m *matrixBed) externalBed {
	neighbor := m.machines().neighbor()
	db := &matrixPod{name: "database", ip: neighbor.spareIP, netns: neighbor.netns}
	e := externalBed{m, db, m.backends[2]}
	// Without a preferred lifetime, etcd does not use it as a source.
	e.onServer("ip address add " + db.ip.String() + " dev " + neighbor.device + " nodad preferred_lft 0")
	ctx, stop := context.WithCancel(context.Background())
	var serving sync.WaitGroup
	serving.Go(func() {
		at := netip.AddrPortFrom(db.ip, backendPort).String()
		if err := host.InNS(db.netns, func() error { return testbed.Serve(ctx, db.name, at, nil) }); ctx.Err() == nil {
			m.Errorf("the database has stopped: %v", err)
		}
	})
	m.Cleanup(func() { stop(); serving.Wait() })
	return e
}

func (e externalBed) step(name string, test func(externalBed)) {
	e.part(name, func(m *matrixBed) { test(externalBed{m, e.server, e.peer}) })
}

func (e externalBed) onServer(command string) {
	e.Helper()
	argv := strings.Fields(command)
	e.must(host.InNS(e.server.netns, func() error {
		if out, err := exec.Command(argv[0], argv[1:]...).CombinedOutput(); err != nil {
			return fmt.Errorf("%s: %w: %s", command, err, out)
		}
		return nil
	}))
}

func (e externalBed) sliceManifest(service, endpoint string, port int) string {
	family := "IPv4"
	if e.server.ip.Is6() {
		family = "IPv6"
	}
	return fmt.Sprintf(`{apiVersion: discovery.k8s.io/v1, kind: EndpointSlice, addressType: %s,
  metadata: {name: %s, labels: {kubernetes.io/service-name: %[2]s}}, endpoints: [{%s}],
  ports: [{name: tcp, port: %d}, {name: udp, port: %[4]d, protocol: UDP}]}`, family, service, endpoint, port)
}

// offer creates a global Service whose slice in east has one endpoint, and returns its
// address in west.
func (e externalBed) offer(name, annotations, endpoint string, port int) netip.AddrPort {
	e.Helper()
	service := strings.Replace(e.serviceManifest(name, "", annotations),
		"ports: [{", "ports: [{name: udp, port: 80, protocol: UDP}, {name: tcp, ", 1)
	e.apply("west", service)
	e.apply("east", joinManifests([]string{service, e.sliceManifest(name, endpoint, port)}))
	return e.frontend("west", name)
}

func (e externalBed) frontend(cluster, name string) netip.AddrPort {
	e.Helper()
	ip, err := e.platform.clusterIP(e.Context(), cluster, name)
	e.must(err)
	return netip.AddrPortFrom(ip, 80)
}

func endpointAt(ip netip.Addr) string { return fmt.Sprintf("addresses: [%q]", ip) }

func (e externalBed) awaitServer(service netip.AddrPort) {
	e.Helper()
	e.await("the server responds to west", func() error { return e.reaches(e.peer, service, e.server) })
}

// awaitForwarders returns a Service's usable TCP backends in west, of which only the
// first may be active.
func (e externalBed) awaitForwarders(name string, count int) (found []api.Backend) {
	e.Helper()
	e.await(fmt.Sprintf("%d forwarders of %s", count, name), func() error {
		out, err := e.cli("west", "service", "list", "-o", "json")
		var services []api.Service
		if err := errors.Join(err, json.Unmarshal([]byte(out), &services)); err != nil {
			return err
		}
		var active, standby []api.Backend
		for _, s := range services {
			for _, b := range s.Backends {
				switch {
				case s.Name.Name != name || b.Port.Protocol != "TCP" || b.NodeDown:
				case b.Standby:
					standby = append(standby, b)
				default:
					active = append(active, b)
				}
			}
		}
		found = slices.Concat(active, standby)
		if len(found) != count || len(active) != min(count, 1) {
			return fmt.Errorf("active: %+v, standby: %+v", active, standby)
		}
		return nil
	})
	return found
}

// awaitReason waits until east's status and troubleshoot say why a backend is not offered.
func (e externalBed) awaitReason(service, reason string) {
	e.Helper()
	for _, args := range [][]string{{"status", "--verbose"}, {"troubleshoot", "service/" + service}} {
		e.await(args[0], func() error {
			out, err := e.cli("east", args...)
			if text := strings.Join(strings.Fields(fmt.Sprint(out, err)), " "); !strings.Contains(text, reason) {
				return fmt.Errorf("want %q: %s", reason, text)
			}
			return nil
		})
	}
}

// hold opens a connection from west, and returns a function that sends a request on it.
func (e externalBed) hold(to netip.AddrPort) (request func() error) {
	e.Helper()
	conn, err := e.dial(e.peer, "tcp", to)
	e.must(err)
	e.Cleanup(func() { conn.Close() })
	request = func() error { _, err := servedOn(conn, "/"); return err }
	e.must(request())
	return request
}

func (e externalBed) closed(ip netip.Addr, port uint16) error {
	if e.connected(e.peer, netip.AddrPortFrom(ip, port), func(net.Conn) error { return nil }) == nil {
		return fmt.Errorf("west can connect to port %d of %s", port, ip)
	}
	return nil
}

func checkExternalBackend(m *matrixBed) { withDatabase(m).checkTraffic() }

// checkTraffic creates the Service "external".
func (e externalBed) checkTraffic() {
	e.listen(e.server.netns, closedPort)
	l4 := e.offer("external", "", endpointAt(e.server.ip), backendPort)
	l7 := e.offer("external-l7", "service.cilium.io/lb-l7: enabled", endpointAt(e.server.ip), backendPort)
	e.awaitServer(l4)
	e.awaitServer(l7)
	e.await("UDP", func() error { return e.echoes(e.peer, l4) })
	for _, f := range e.awaitForwarders("external", 2) {
		e.awaitServer(netip.AddrPortFrom(f.Address, backendPort))
		e.must(e.closed(f.Address, closedPort))
	}
	local := e.frontend("east", "external")
	e.await("the server responds to east", func() error { return e.reaches(e.client, local, e.server) })
}
