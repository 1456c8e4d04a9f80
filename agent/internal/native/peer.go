package native

import (
	"cmp"
	"math/rand/v2"
	"net/netip"
	"time"

	"causeway/datapath"
	"causeway/observe/api"
)

var familyNames = [2]string{"IPv4", "IPv6"}

func familyOf(a netip.Addr) int {
	if a.Is4() {
		return 0
	}
	return 1
}

// round is a hello and the probes that are sent with it.
type round struct {
	nonce uint64
	sent  time.Time
}

// peer is the protocol's state for one other node.
type peer struct {
	Node
	kernel Kernel

	// As a sender:
	rounds     [threshold + 1]round // latest first; older ones could extend no lease
	paths      [2]path
	hop        datapath.NextHop
	acked      time.Time // when the last acknowledged hello was sent
	silent     int       // the rounds since
	generation uint32    // of the acknowledged announcement
	announced  bool      // in this round
	written    datapath.NativePath
	err        error

	// As a receiver:
	inbox     inbox
	lastHello uint64
	rejected  error
}

// probe ends a round and starts the next. It returns the number of paths that have failed.
func (p *peer) probe(self *Node, now time.Time) (failed uint64) {
	// Without a response from the agent, lost probes say nothing about the path.
	if last := p.rounds[0].sent; last.IsZero() || p.acked.Before(last) {
		p.silent++
	} else {
		for _, side := range p.Sides {
			if p.paths[familyOf(side)].evaluate(last, now) {
				failed++
			}
		}
	}
	copy(p.rounds[1:], p.rounds[:])
	p.rounds[0] = round{rand.Uint64(), now}
	p.announced = false
	var hop datapath.NextHop
	hop, p.err = p.kernel.NextHop(p.Address)
	if p.err == nil {
		p.hop = hop
		p.sendProbes()
		p.sendFlowProbes(self)
	}
	filtered := [2]bool{p.paths[0].flows.failed() != nil, p.paths[1].flows.failed() != nil}
	p.send(message{Kind: kindHello, Count: helloCountFor06, Nonce: p.rounds[0].nonce, Filtered: filtered})
	p.writePath()
	return failed
}

func (p *peer) sendProbes() {
	payload := message{Kind: kindProbe, Nonce: p.rounds[0].nonce}.encode()
	for _, side := range p.Sides {
		for carrier := range datapath.NativeTunnel {
			m := datapath.NativeMessage{Peer: side, Carrier: carrier, Payload: payload}
			if carrier == datapath.NativeUDP {
				m.Size = p.MTU
			}
			p.err = cmp.Or(p.err, p.kernel.Send(m, p.hop))
		}
	}
}

// sendFlowProbes waits for the other agent, without which its host might send errors to pods.
func (p *peer) sendFlowProbes(self *Node) {
	for _, pods := range self.PodCIDRs {
		side := p.side(pods.Addr())
		if p.silent > 0 || !side.IsValid() {
			continue
		}

		targets := p.inbox.pods[familyOf(side)]
		for _, f := range p.paths[familyOf(side)].flows.next(pods, targets) {
			payload := message{Kind: kindProbe, Token: f.token}.encode()
			m := datapath.NativeMessage{Peer: cmp.Or(f.pod, side), Carrier: f.carrier, Flow: f.NativeFlow, Payload: payload}
			p.err = cmp.Or(p.err, p.kernel.Send(m, p.hop))
		}
	}
}

// send sends a message through the tunnel.
func (p *peer) send(m message) {
	out := datapath.NativeMessage{Peer: p.Sides[0], Carrier: datapath.NativeTunnel, Payload: m.encode()}
	p.err = cmp.Or(p.err, p.kernel.Send(out, datapath.NextHop{}))
}

// sentAt returns when a recent round began, or zero.
func (p *peer) sentAt(nonce uint64) time.Time {
	for _, r := range p.rounds {
		if r.nonce == nonce {
			return r.sent
		}
	}
	return time.Time{}
}

// handleNative handles a message from the native path.
func (p *peer) handleNative(in datapath.NativeMessage, m message) {
	switch m.Kind {
	case kindProbe:
		if hop, err := p.kernel.NextHop(p.Address); err == nil {
			m.Kind = kindProbeReply
			in.Peer, in.Payload, in.Size = p.side(in.Peer), m.encode(), min(in.Size, p.MTU)
			_ = p.kernel.Send(in, hop) // The requester reports the loss.
		}
	case kindProbeReply:
		p.paths[familyOf(in.Peer)].flows.answer(m.Token)
		answered := &p.paths[familyOf(in.Peer)].answered[in.Carrier]
		if sent := p.sentAt(m.Nonce); sent.After(*answered) {
			*answered = sent
			p.writePath()
		}
	}
}

// handleTunneled handles a message from the tunnel. own is this node's announcement.
func (p *peer) handleTunneled(m message, own announcement) {
	switch sent := p.sentAt(m.Nonce); {
	case m.Kind == kindHello:
		p.lastHello = m.Nonce
		p.paths[0].filteredBack = m.Filtered[0]
		p.paths[1].filteredBack = m.Filtered[1]
		p.acknowledge(m)
	case m.Kind == kindPods && p.inbox.add(m):
		p.rejected = p.inbox.install(&p.Node, p.kernel)
		p.acknowledge(m)
	case sent.IsZero() || sent.Before(p.acked):
	case m.Kind == kindGoodbye:
		p.suspend()
	case m.Kind == kindAck:
		p.acked = sent
		p.silent = 0
		p.generation = 0
		if m.Version.Session == own.version.Session {
			p.generation = m.Version.Generation
		}
		p.writePath()
		if m.Version != own.version && !p.announced {
			p.announce(own, m)
		}
	}
}

func (p *peer) acknowledge(m message) {
	p.send(message{Kind: kindAck, Nonce: m.Nonce, Token: p.inbox.token, Version: p.inbox.held})
}

func (p *peer) announce(a announcement, ack message) {
	p.announced = true
	h := header{Kind: kindPods, Nonce: ack.Nonce, Token: ack.Token, Version: a.version, Parts: uint16(len(a.parts))}
	for _, pods := range a.parts {
		p.send(message{h, pods})
		h.Part++
	}
}

// suspend returns to the tunnel until a new hello is acknowledged.
func (p *peer) suspend() {
	clear(p.rounds[:])
	p.generation = 0
	p.silent = threshold
	p.writePath()
}

func (p *peer) writePath() {
	var want datapath.NativePath
	if p.generation != 0 && (p.paths[0].up || p.paths[1].up) {
		want = datapath.NativePath{
			Hop: p.hop, Generation: p.generation,
			Expires: [2]time.Time{p.paths[0].expires(p.acked), p.paths[1].expires(p.acked)},
		}
		copy(want.Sides[:], p.Sides)
	}
	if want == p.written {
		return
	}
	if err := p.kernel.SetPath(p.Address, want); err != nil {
		p.err = err
		return
	}
	p.written = want
}

func (p *peer) status() api.NodeRouting {
	s := api.NodeRouting{Name: p.Name}
	switch {
	case p.silent >= threshold:
		s.Reason = "its agent does not respond through the tunnel"
	case p.err != nil:
		s.Reason = p.err.Error()
	case p.generation == 0 && (p.paths[0].up || p.paths[1].up):
		s.Reason = "it has not accepted this node's pods"
	default:
		s.IPv4 = p.paths[0].up
		s.IPv6 = p.paths[1].up
		for _, side := range p.Sides {
			if f := familyOf(side); !p.paths[f].up && s.Reason == "" {
				s.Reason = p.paths[f].reason()
				if s.IPv4 || s.IPv6 {
					s.Reason = familyNames[f] + ": " + s.Reason
				}
			}
		}
	}
	return s
}
