package wireguard

import (
	"fmt"
	"net/netip"
	"testing"
	"time"

	"golang.zx2c4.com/wireguard/wgctrl/wgtypes"

	"causeway/identity"
)

// An idle session counts as established until a packet fails to renew it.
func TestSessionThatIsOld(t *testing.T) {
	start := time.Now()
	have := wgtypes.Peer{LastHandshakeTime: start}
	x := &session{}
	see := func(at time.Duration, sent int64, want bool, what string) {
		t.Helper()
		have.TransmitBytes = sent
		got := x.update(&have, start.Add(at))
		x.established = got
		x.handshake = have.LastHandshakeTime
		x.sent = sent
		if got != want {
			t.Errorf("%s after %s there is a session: %t", what, at, got)
		}
	}
	see(time.Second, 100, true, "young,")
	see(10*time.Minute, 100, true, "idle,")
	see(10*time.Minute+time.Second, 248, true, "renewed by a packet, not answered yet,")
	see(10*time.Minute+4*time.Second, 248, true, "as before,")
	see(10*time.Minute+6*time.Second, 396, false, "not answered for 5 s,")
	see(11*time.Minute, 396, false, "still not answered,")
	have.LastHandshakeTime = start.Add(12 * time.Minute)
	see(12*time.Minute, 500, true, "answered,")
	see(20*time.Minute, 500, true, "idle again,")
	have.LastHandshakeTime = time.Time{}
	see(20*time.Minute, 0, false, "added anew,")
}

// splittingControl receives changes as a kernel device does through wgctrl: in a
// list of more than 32, a key's later entries lose their endpoint and keepalive.
type splittingControl struct{ peers map[wgtypes.Key]*recordedPeer }

type recordedPeer struct {
	endpoint    bool
	keepalive   time.Duration
	initiations int // times that keepalive was enabled, which triggers a handshake
}

func (c splittingControl) ConfigureDevice(_ string, cfg wgtypes.Config) error {
	known := map[wgtypes.Key]bool{}
	for _, p := range cfg.Peers {
		if known[p.PublicKey] && len(cfg.Peers) > 32 {
			p.Endpoint = nil
			p.PersistentKeepaliveInterval = nil
		}
		known[p.PublicKey] = true
		if p.Remove {
			delete(c.peers, p.PublicKey)
			continue
		}
		have := c.peers[p.PublicKey]
		if have == nil {
			have = &recordedPeer{}
			c.peers[p.PublicKey] = have
		}
		have.endpoint = have.endpoint || p.Endpoint != nil
		if k := p.PersistentKeepaliveInterval; k != nil {
			if have.keepalive == 0 && *k > 0 && have.endpoint {
				have.initiations++
			}
			have.keepalive = *k
		}
	}
	return nil
}

func (splittingControl) Device(string) (*wgtypes.Device, error) { return &wgtypes.Device{}, nil }
func (splittingControl) Close() error                           { return nil }

// TestAskingMany initiates and retries more handshakes at once than fit in one
// wgctrl message. Each peer must get one and keep its configuration.
func TestAskingMany(t *testing.T) {
	for _, usual := range []time.Duration{0, 25 * time.Second} {
		device := splittingControl{map[wgtypes.Key]*recordedPeer{}}
		now := time.Now()
		tracker := &sessionTracker{keepalive: usual, peers: newPeers()}
		s := &slot{link: slotLink{kind: KindKernel}, control: device, sessions: map[identity.WireGuardKey]*session{}}
		var list []wgtypes.PeerConfig
		for i := range 50 {
			address := netip.MustParseAddr(fmt.Sprint("10.1.1.", i+1))
			p := &peer{
				key: identity.WireGuardKey{1, byte(i)}, address: address, endpoint: netip.AddrPortFrom(address, 51871),
			}
			tracker.peers.byKey[p.key] = p
			list = append(list, p.config(p.endpoint, usual))
			s.sessions[p.key] = &session{due: now}
		}
		must(t, s.set(wgtypes.Config{Peers: list}))
		for round := range 3 {
			for _, have := range device.peers {
				have.initiations = 0
			}
			must(t, tracker.initiate(s, round > 0, now.Add(time.Duration(round)*time.Minute)))
			if len(device.peers) != 50 {
				t.Errorf("round %d: %d peers are left of 50", round, len(device.peers))
			}
			for key, have := range device.peers {
				if !have.endpoint || have.keepalive != usual || have.initiations == 0 {
					t.Errorf("round %d, keepalive %s: peer %s is %+v", round, usual, key, *have)
					break
				}
			}
		}
	}
}

// Unresponsive peers are retried repeatedly and keep their configuration, so
// nothing needs repair.
func TestSilentPeersStay(t *testing.T) {
	eachKind(t, func(t *testing.T, kind string) {
		a := machines(t, kind, 1, families{})[0]
		a.open()
		for _, row := range unreachableNodes(40) {
			must(t, a.wg.Update(t.Context(), row))
		}
		awaitStatus(t, a, "each asked three times", func(now Status) bool {
			a.wg.mu.Lock()
			defer a.wg.mu.Unlock()
			for _, x := range a.wg.slots[0].sessions {
				if x.attempts < 3 {
					return false
				}
			}
			return len(now.Peers) == 40
		})
		status, err := a.wg.Status()
		must(t, err)
		if status.Repairs["peer"] > 0 {
			t.Errorf("%d peers were repaired, and nobody has changed any", status.Repairs["peer"])
		}
		for _, p := range status.Peers {
			if !p.Endpoint.IsValid() || p.Keepalive != 0 {
				t.Errorf("%s has the endpoint %s and keepalive %s", p.Node, p.Endpoint, p.Keepalive)
			}
		}
	})
}

func TestRetryWhenThePathComesUp(t *testing.T) {
	now := time.Now()
	backedOff := session{attempts: 6, due: now.Add(maxHandshakeBackoff)}
	first := backedOff
	second := backedOff
	first.retry(true, now)
	second.retry(false, now)
	if !now.Before(first.due) || !first.due.Before(second.due) || second.due.Sub(now) > minHandshakeBackoff/2 {
		t.Errorf("the ends ask after %s and %s, want soon and in turn", first.due.Sub(now), second.due.Sub(now))
	}
	for name, x := range map[string]session{
		"established": {established: true}, "waiting for its first turn": {due: now.Add(initiatorHeadStart)},
		"without an endpoint": {attempts: 1},
	} {
		before := x
		x.retry(true, now)
		if x != before {
			t.Errorf("a session that is %s became %+v", name, x)
		}
	}
}
