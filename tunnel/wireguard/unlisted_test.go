package wireguard

import (
	"net"
	"testing"

	"causeway/tunnel/internal/tunneltest"
)

// Turning Unlisted on removes the tunnel addresses from the devices, and turning it off
// restores them.
func TestUnlistingAddressesLosesNothing(t *testing.T) {
	eachKind(t, func(t *testing.T, kind string) {
		a, b := connectedPair(t, kind)
		s := newStream(t, a, b)
		for _, unlisted := range []bool{true, true, false} {
			for _, m := range []*machine{a, b} {
				m.close()
				m.cfg.Unlisted = unlisted
				m.open()
				s.next(100)
				m.in(func() {
					// This is how Calico looks for the node's IP.
					device, err := net.InterfaceByName(m.cfg.deviceName(0))
					must(t, err)
					addresses, err := device.Addrs()
					must(t, err)
					global := false
					for _, a := range addresses {
						global = global || a.(*net.IPNet).IP.IsGlobalUnicast()
					}
					if global == unlisted {
						t.Errorf("with Unlisted %t, the device has %v", unlisted, addresses)
					}
				})
			}
		}
		if sent, lost, _ := s.end(tunneltest.Timeout); lost > 0 {
			t.Errorf("%d of %d packets were lost", lost, sent)
		}
	})
}
