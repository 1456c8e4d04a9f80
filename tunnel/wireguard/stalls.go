package wireguard

import (
	"fmt"
	"time"

	"causeway/identity"
	"causeway/internal/problem"
	"causeway/tunnel/upkeep"
)

// A stalled peer completes handshakes, but none of its data is decrypted. Re-adding it
// need not help, whereas a new device does. Package napi prevents the known cause.
const (
	// stallTime is twice WireGuard's keepalive timeout, within which a node responds to
	// any data. So a firewall that drops the decrypted packets is not mistaken for a stall.
	stallTime = 20 * time.Second
	// stallHandshakeAge ends a stall's report once handshakes fail too. WireGuard
	// repeats them every 15 s while its data gets no response.
	stallHandshakeAge = time.Minute
)

// hasData reports whether the bytes received between two polls include more than a
// few handshake messages. A keepalive is data.
func hasData(bytes int64) bool {
	const initiation, response, most = 148, 92, 4
	for initiations := range int64(most + 1) {
		for responses := range most + 1 - initiations {
			if bytes == initiations*initiation+responses*response {
				return false
			}
		}
	}
	return bytes > 0
}

// noteProgress records what a poll has found out about a peer's data.
func (p *peer) noteProgress(received int64, now time.Time) {
	if hasData(received) {
		p.lastData = now
		p.stalled = false
	}
}

// checkStall judges a session with a node that has not responded to probes since a time.
func (p *peer) checkStall(x *session, since time.Time) {
	if !x.handshake.After(since) {
		return
	}

	// The path may have been down until the first handshake, so the time counts from there.
	if !p.reached.After(since) || x.handshake.Sub(p.reachedLast) > stallHandshakeAge {
		p.reached = x.handshake
	}
	p.reachedLast = x.handshake
	if x.observed.Sub(upkeep.Later(p.reached, p.lastData)) >= stallTime {
		p.stalled = true
	}
}

// isStalled reports whether a peer's stall goes on, given its last handshake.
func (p *peer) isStalled(handshake, now time.Time) bool {
	return p.stalled && now.Sub(handshake) < stallHandshakeAge
}

// Stalled reports whether handshakes with a node complete, while none of its packets
// are decrypted. Only [WireGuard.Renew] finds that out.
func (w *WireGuard) Stalled(node identity.NodeName) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	n := w.peers.nodes[node]
	if n == nil {
		return false
	}
	for _, s := range w.inUse() {
		for _, p := range n.peers {
			if x := s.sessions[p.key]; x != nil && p.isStalled(x.handshake, time.Now()) {
				return true
			}
		}
	}
	return false
}

// preventStalls turns threaded NAPI off on a slot's kernel device. A failure is only
// reported, because the device works until it stalls.
func (w *WireGuard) preventStalls(s *slot) {
	var warning string
	if s.link.kind == KindKernel {
		if err := w.napi.TurnOff(s.link.name, s.link.index); err != nil {
			warning = fmt.Sprintf("cannot turn threaded NAPI off for %s (%v), so this kernel may stop decrypting a "+
				"node's packets under load (CVE-2026-52945): write 0 to /sys/class/net/%[1]s/threaded", s.link.name, err)
		}
	}

	w.view.mu.Lock()
	defer w.view.mu.Unlock()
	w.view.warnings[s.number] = warning
}

// Warnings describes the devices that work, but may stall.
func (w *WireGuard) Warnings() (list problem.List) {
	w.view.mu.Lock()
	defer w.view.mu.Unlock()
	for _, key := range w.view.keys {
		if warning := w.view.warnings[key.Slot]; warning != "" {
			list = append(list, problem.New(problem.WireGuardUnsafe, "%s", warning).Degrading())
		}
	}
	return list
}
