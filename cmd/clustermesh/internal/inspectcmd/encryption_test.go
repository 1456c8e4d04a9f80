package inspectcmd

import (
	"testing"

	"causeway/identity"
	"causeway/observe/api"
)

func TestStatusShowsEncryption(t *testing.T) {
	got := encryptionText(api.EncryptionSummary{Mode: identity.EncryptAll, Kind: "kernel", Nodes: map[identity.TunnelMode]int{identity.TunnelWireGuard: 3, identity.TunnelClosed: 1}})
	if want := "encryption all with WireGuard (kernel), 3 nodes wireguard, 1 nodes closed"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}
