package relay

import (
	"net/netip"

	"causeway/tunnel/transit/internal/wire"
)

// packer turns WireGuard datagrams into runs.
type packer struct {
	slot uint8
	to   netip.Addr
	run  wire.Run
}

// add appends a datagram, after sending the run so far if it cannot continue it.
func (p *packer) add(e *edge, slot uint8, to netip.Addr, datagram []byte) {
	size := wire.HeaderSize + len(datagram)
	length := len(p.run.Bytes)
	if size > maxWrite {
		e.drops.add(dropMalformed, 1)
		return
	}
	if length == 0 || slot != p.slot || to != p.to || size > p.run.Size || length%p.run.Size != 0 ||
		length+size > maxWrite {
		p.flush(e)
		p.slot = slot
		p.to = to
		p.run.Size = size
	}
	p.run.Bytes = append(append(p.run.Bytes, make([]byte, wire.HeaderSize)...), datagram...)
}

func (p *packer) flush(e *edge) {
	if len(p.run.Bytes) > 0 {
		e.send(p.slot, p.to, p.run)
		p.run.Bytes = p.run.Bytes[:0]
	}
}
