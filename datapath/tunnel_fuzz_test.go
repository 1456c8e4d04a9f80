package datapath_test

import (
	"bytes"
	"slices"
	"testing"

	"causeway/identity"
)

// This file has the hooks and seeds of FuzzPrograms for the headers that take the place of a
// tunnel packet's MACs.

// The VNIs that are no identities.
const (
	vniOfConfirmations = 250
	vniOfQuestions     = 251
	vniOfReturned      = 254
	vniOfIntercepted   = 255
)

const (
	// Each header has its kind in the first byte of the source MAC.
	headerKindAt = 6

	kindQuestion            = 2
	kindAnswer              = 6
	kindConfirmationRequest = 2
	kindConfirmationGranted = 6
	kindConfirmationRefused = 10
	kindInterceptDeliver    = 2
	kindInterceptNote       = 6
	kindInterceptResume     = 10
	kindInterceptHeaders    = 14
)

// macsOfKind returns a header that has only its kind.
func macsOfKind(kind byte) []byte { return []byte{2, 0, 0, 0, 0, 0, kind, 0, 0, 0, 0, 0} }

// tunnelHeaders returns MACs with each kind of header, and each of its flags.
func tunnelHeaders() (all [][]byte) {
	// See question_header.h.
	for _, kind := range []byte{kindQuestion, kindAnswer} {
		for _, flags := range []byte{0, 1, 2, 2 | 4, 8, 2 | 16} {
			all = append(all, []byte{2, 0, 10, 2, 1, 2, kind, flags, 1, 44, 0, 80})
		}
	}

	// See backend_confirmation.h. The destination MAC expects the client's identity, or another pod's.
	for _, kind := range []byte{kindConfirmationRequest, kindConfirmationGranted, kindConfirmationRefused} {
		for _, local := range []byte{44, 45} {
			all = append(all, []byte{0x06, 0xca, 0x5e, 1, 1, local, kind, 0, 1, 0, 0, 0})
		}
	}

	// See intercept.h. The origins are none, a pod, an address, and a datagram that asks.
	for _, kind := range []byte{kindInterceptDeliver, kindInterceptNote, kindInterceptResume, kindInterceptHeaders} {
		for _, origin := range []byte{0, 0x84, 0xa2, 0xc1} {
			all = append(all, []byte{2, 0, 0, 1, 1, 44, kind, origin, 0, 2, 1, 44})
		}
	}

	// See pod_tag.h. The destination MAC is that of a held datagram.
	for _, flags := range []byte{0, 1, 1 | 2, 1 | 2 | 4, 8, 1 | 2 | 8, 1 | 2 | 16} {
		all = append(all, []byte{10, 2, 1, 2, 0, 80, 0xcb, 3, flags, 2, 1, 44})
	}

	// A request that a proxy has checked, and a datagram that asks to be held.
	return append(all, []byte{0x06, 0xca, 0x5f, 1, 1, 44, 0x02, 0xca, 0x05, 0xe0, 0x00, 0x02})
}

// addTunnelSeeds adds a packet with each header, with and without a pod's trailer.
func addTunnelSeeds(f *testing.F, p packet) {
	ip := p.bytes()[ethernetLen:]
	address := p.src.As16()
	withTrailer := slices.Concat(ip, address[:], []byte{0, 80, 0, 0})

	for _, macs := range tunnelHeaders() {
		f.Add(p.src.Is6(), macs, ip)
		f.Add(p.src.Is6(), macs, withTrailer)
	}
}

// nodeHook gets what the peer sends as itself, such as a reply whose tag names a backend.
func (n fuzzedNode) nodeHook(f *testing.F) hook {
	h := n.peerHook(f, "overlay, from a node", identity.RemoteNode)
	h.redirected = []packet{{src: n.peer.row.Address, dst: n.client.addr(), srcPort: nodePort, dstPort: 40000}}
	return h
}

// relayHook gets what the peer's node ports forward, with a tag that names the client.
func (n fuzzedNode) relayHook(f *testing.F) hook {
	return n.peerHook(f, "overlay, from a node port", identity.World)
}

// returnsOnly returns the property of a hook that sends the packets of one kind back to their
// node. This node has asked nothing, so it must accept no answer.
func returnsOnly(kind byte) func(hookRun) string {
	return func(r hookRun) string {
		switch {
		case r.verdict == verdictDrop:
			return ""
		case r.macs[headerKindAt] != kind:
			return "an answer that was not asked for is not dropped"
		case r.verdict != verdictRedirect || !bytes.Equal(r.in, r.out):
			return "a packet is not returned as it came"
		}
		return ""
	}
}

func (n fuzzedNode) questionHook(f *testing.F) hook {
	h := n.tunnelHook(f, "question", n.peer, vniOfQuestions)
	h.validMACs = macsOfKind(kindQuestion)
	h.redirected = n.toPeer()
	h.violation = returnsOnly(kindQuestion)
	return h
}

// returnHook gets packets whose addresses are swapped.
func (n fuzzedNode) returnHook(f *testing.F) hook {
	h := n.tunnelHook(f, "returned", n.peer, vniOfReturned)
	h.redirected = []packet{{src: n.peer.row.Address, dst: n.client.addr(), srcPort: 40000, dstPort: 10250}}
	h.violation = func(r hookRun) string {
		if r.src != n.peer.row.Address && r.verdict != verdictDrop {
			return "a node makes a pod send to another address than its own"
		}
		return ""
	}
	return h
}

// siblingHooks adds another node of a chained cluster, and returns the hooks for the packets that
// only such a node may send.
func (n fuzzedNode) siblingHooks(f *testing.F) []hook {
	opts := n.mesh.options
	sibling := &node{mesh: n.mesh, row: identity.Node{
		Cluster: n.row.Cluster, ClusterID: n.row.ClusterID, Name: "sibling",
		Address: opts.underlayAddress(n.row.ClusterID, 1), PodCIDRs: opts.podRanges(n.row.ClusterID, 1),
	}}
	must(f, n.dp.Tunnels().Update(f.Context(), n.tunnelTo(sibling)))
	for _, row := range append(sibling.podRanges(), sibling.address()) {
		must(f, n.dp.Addresses().Update(f.Context(), row))
	}

	confirmation := n.tunnelHook(f, "confirmation", sibling, vniOfConfirmations)
	confirmation.validMACs = macsOfKind(kindConfirmationRequest)
	confirmation.redirected = n.toClient(sibling)
	confirmation.violation = returnsOnly(kindConfirmationRequest)

	intercepted := n.tunnelHook(f, "intercepted", sibling, vniOfIntercepted)
	intercepted.validMACs = macsOfKind(kindInterceptNote)
	intercepted.redirected = n.toClient(sibling)
	intercepted.violation = func(r hookRun) string {
		switch r.macs[headerKindAt] {
		case kindInterceptNote, kindInterceptResume, kindInterceptHeaders:
			return returnsOnly(kindInterceptNote)(r)
		}

		if (n.isClient(r.src) || n.isPeer(r.src)) && r.verdict != verdictDrop {
			return "another node's source is not dropped"
		}
		return ""
	}
	return []hook{confirmation, intercepted}
}
