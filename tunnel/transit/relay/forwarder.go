package relay

import (
	"fmt"
	"net/netip"
	"slices"
	"sync"

	"causeway/tunnel/transit"
	"causeway/tunnel/transit/internal/privileged"
	"causeway/tunnel/transit/internal/wire"
)

// forwarderBatch is large because kernel WireGuard sends single datagrams,
// which the forwarder joins into runs.
const forwarderBatch = 32

var localhost = netip.AddrFrom4([4]byte{127, 0, 0, 1})

// forwarder gives kernel WireGuard an edge. It stands in for every remote node
// at that node's loopback endpoint.
type forwarder struct {
	*edge
	loopback *socket
	readers  sync.WaitGroup
}

func newForwarder(self transit.Self, agent *privileged.Agent, d *drops) (*forwarder, error) {
	loopback, err := listenUDP(agent, "udp4", fmt.Sprint(":", self.ForwardPort), "lo", forwarderBatch)
	if err != nil {
		return nil, fmt.Errorf("%w; choose another transit.forwardPort, or stop the process that uses it", err)
	}
	f := &forwarder{loopback: loopback}
	if f.edge, err = newEdge(self, wire.AnySlot, listenerBatch, d, f.toWireGuard); err != nil {
		loopback.close()
		return nil, err
	}
	loopback.enlargeBuffers(agent)
	f.port.socket.enlargeBuffers(agent)
	f.readers.Go(f.port.serve)
	f.readers.Go(f.fromWireGuard)
	return f, nil
}

func (f *forwarder) close() {
	f.loopback.close()
	f.edge.close()
	f.readers.Wait()
}

func (f *forwarder) fromWireGuard() {
	var out packer
	for {
		packets, err := f.loopback.read()
		if err != nil {
			return
		}
		for _, in := range packets {
			slot := slices.Index(f.self.WireGuardPorts[:], in.remote.Port())
			if slot < 0 || !transit.IsEndpoint(netip.AddrPortFrom(in.local, 0)) {
				f.drops.add(dropUnauthenticated, in.Len())
				continue
			}
			for _, datagram := range in.All() {
				out.add(f.edge, uint8(slot), in.local, datagram)
			}
		}
		out.flush(f.edge)
	}
}

func (f *forwarder) toWireGuard(from netip.Addr, slot uint8, run wire.Run) {
	datagrams := wire.Run{Bytes: run.Bytes[:0], Size: run.Size - wire.HeaderSize}
	for _, frame := range run.All() {
		datagrams.Bytes = append(datagrams.Bytes, frame[wire.HeaderSize:]...)
	}
	if len(datagrams.Bytes) == 0 {
		return
	}
	to := tuple{remote: netip.AddrPortFrom(localhost, f.self.WireGuardPorts[slot]), local: from}
	if f.loopback.write(datagrams, to) != nil {
		f.drops.add(dropCongested, run.Len())
	}
}
