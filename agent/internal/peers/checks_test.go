package peers

import (
	"slices"
	"testing"

	"causeway/agent/internal/tunnels"
	"causeway/clustermesh/peering/peercheck"
	"causeway/clustermesh/peering/records"
	"causeway/identity"
)

// If either cluster encrypts, the check covers WireGuard, because VXLAN is then
// not on the underlay.
func TestTunnelCheckIsOfWhatIsOnTheUnderlay(t *testing.T) {
	for mode, want := range map[identity.Encryption]string{
		identity.EncryptOff: peercheck.CheckTunnel, identity.EncryptAll: peercheck.CheckWireGuard,
		identity.EncryptInterCluster: peercheck.CheckWireGuard,
	} {
		var names []string
		for _, c := range linkChecks(Config{Ports: &tunnels.Ports{Mode: mode}}, records.Peer{}, false) {
			names = append(names, c.name)
			for _, need := range c.needs {
				if !slices.Contains(names, need) {
					t.Errorf("%s: %s needs %s, which is not tried before", mode, c.name, need)
				}
			}
		}
		wireGuard := slices.Contains(names, peercheck.CheckWireGuard)
		if !slices.Contains(names, want) || wireGuard == slices.Contains(names, peercheck.CheckTunnel) {
			t.Errorf("%s: the checks are %v", mode, names)
		}
	}
}
