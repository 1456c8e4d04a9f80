//go:build linux

package main

import (
	"encoding/json"
	"strings"
	"testing"
)

func TestLegacyHostRoutingIsRejected(t *testing.T) {
	const doc = `{"routing": {"intra-host-routing-mode": "MODE", "inter-host-routing-mode": "Tunnel", "tunnel-protocol": "vxlan"},
		"masquerading": {"mode": "BPF"}, "kube-proxy-replacement": {"mode": "True"},
		"encryption": {"mode": "Disabled"}, "ipv4-big-tcp": {}}`
	for mode, ok := range map[string]bool{"BPF": true, "Legacy": false, "": false} {
		var status ciliumStatus
		if err := json.Unmarshal([]byte(strings.Replace(doc, "MODE", mode, 1)), &status); err != nil {
			t.Fatal(err)
		}
		if err := status.check(options{tuned: true}); (err == nil) != ok {
			t.Errorf("host routing %q: %v", mode, err)
		}
	}
}
