package agent

import (
	"slices"
	"strings"
	"testing"
)

func TestConfigAlongsideCilium(t *testing.T) {
	for name, c := range map[string]struct {
		ports, wantPorts []uint16
		byCIDR, netkit   bool
		wantErr          string
	}{
		"defaults":      {wantPorts: []uint16{51881, 51882}},
		"own ports":     {ports: []uint16{4000, 4001}, wantPorts: []uint16{4000, 4001}},
		"Cilium's port": {ports: []uint16{4000, 51871}, wantErr: "encryption.ports"},
		"node CIDRs":    {byCIDR: true, wantErr: "routeByAddress"},
		"netkit":        {netkit: true, wantErr: "bpf.datapathMode=veth"},
	} {
		cfg := Config{
			Cluster:    ClusterConfig{Chained: true, RouteByAddress: !c.byCIDR},
			Encryption: EncryptionConfig{Ports: c.ports},
		}
		cfg.setDefaults()
		e, err := cfg.encryptionBesideCilium(c.netkit)
		switch {
		case c.wantErr != "":
			if err == nil || !strings.Contains(err.Error(), c.wantErr) {
				t.Errorf("%s: got %v, want an error that names %s", name, err, c.wantErr)
			}
		case err != nil || !slices.Equal(e.Ports, c.wantPorts) || !strings.HasPrefix(e.DeviceName, "cni"):
			t.Errorf("%s: got ports %v, device %s, error %v", name, e.Ports, e.DeviceName, err)
		}
	}
}
