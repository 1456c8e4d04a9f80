package datapath

import (
	"errors"
	"io/fs"
	"net/netip"

	"github.com/cilium/ebpf"
	"golang.org/x/sys/unix"

	"causeway/identity"
)

// LocalPods tells which addresses are this node's pods', and who has the others, without an
// agent. A local pod is known to it before it can send. It is safe for concurrent use.
type LocalPods struct {
	maps      []*ebpf.Map
	endpoints table[bpfEndpointKey, bpfEndpoint]
	addresses table[bpfAddressKey, bpfAddress]
	// notes has no map if the programs are those of 0.6.0.
	notes table[bpfNatTuple, bpfOriginNote]
}

// OpenLocalPods opens the maps that an agent has pinned.
func OpenLocalPods(pinDir string) (*LocalPods, error) {
	p := &LocalPods{}
	for name, into := range map[string]*kernelMap{bpfMapEndpoints: &p.endpoints.m, bpfMapAddresses: &p.addresses.m} {
		m, err := loadPinnedTable(pinDir, name, &ebpf.LoadPinOptions{ReadOnly: true})
		if err != nil {
			return nil, errors.Join(err, p.Close())
		}
		p.maps, *into = append(p.maps, m), m
	}

	notes, err := loadPinnedTable(pinDir, bpfMapOrigins, &ebpf.LoadPinOptions{ReadOnly: true})
	if errors.Is(err, fs.ErrNotExist) {
		return p, nil
	} else if err != nil {
		return nil, errors.Join(err, p.Close())
	}

	p.maps = append(p.maps, notes)
	p.notes.m = notes
	return p, nil
}

// MayHave reports whether a pod has the address, or the lookup has failed.
func (p *LocalPods) MayHave(a netip.Addr) bool {
	_, ok, err := p.endpoints.get(bpfEndpointKey{Address: toIP(a), Cluster: addressSpace})
	return ok || err != nil
}

// Remote returns the identity at an address of another node or its pods, and the address that
// servers see for it at this node's ports. A failed lookup gives an unknown pod.
func (p *LocalPods) Remote(
	a netip.Addr, ownCluster uint8,
) (who identity.Number, seen netip.Addr, ok bool) {
	entry, _, err := p.addresses.get(hostPrefixKey(a))
	if err != nil {
		return identity.Unknown, a, true
	}
	if entry.Kind != uint8(bpfAddressKindADDRESS_REMOTE) {
		return identity.Unknown, a, false
	}

	who = identity.Number(entry.Identity)
	seen = a
	if entry.Owner != ownCluster && who != identity.RemoteNode {
		seen, _ = masqueradedAs(&p.addresses, a, entry) // On failure it keeps its address.
	}
	return who, seen, true
}

// Behind returns the pod that has opened a TCP connection to the proxy from its node's address, outside
// the tunnel; see note_proxied_sender in bpf/lib/nat_forward.h. The pod is unknown if the note is gone,
// so a client gains nothing by displacing that.
func (p *LocalPods) Behind(client, proxy netip.AddrPort) (pod identity.Number, ok bool) {
	if _, asked, err := p.addresses.get(askedNodeKey(client.Addr())); !asked {
		return identity.Unknown, err != nil
	}
	if p.notes.m == nil {
		return identity.Unknown, true
	}

	note, found, _ := p.notes.get(bpfNatTuple{
		Src: toIP(client.Addr()), Sport: toBE16(client.Port()), Dst: toIP(proxy.Addr()),
		Dport:    toBE16(proxy.Port()),
		Protocol: unix.IPPROTO_TCP, Cluster: uint8(bpfNoteSpaceNOTE_PROXIED),
	})
	return identity.Number(note.Origin &^ senderFlags), !found || note.Origin != 0
}

// Close releases the file descriptors. The maps stay pinned.
func (p *LocalPods) Close() (err error) {
	for _, m := range p.maps {
		err = errors.Join(err, m.Close())
	}
	return err
}
