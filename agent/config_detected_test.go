package agent

import (
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"testing"
)

func TestDetectedSettingsFillOnlyGaps(t *testing.T) {
	file := filepath.Join(t.TempDir(), "detected.yaml")
	var c Config
	c.Cluster.PodCIDRs = []netip.Prefix{netip.MustParsePrefix("10.1.0.0/16")}
	if err := c.fillDetected(file); err != nil {
		t.Errorf("without the file: %v", err)
	}
	if err := os.WriteFile(file, []byte(`
cluster: {podCIDRs: [10.2.0.0/16], serviceCIDRs: [10.96.0.0/16], routeByAddress: true}
node: {vxlanPort: 4799}
encryption: {ports: [51881, 51882]}
later: 1`), 0o600); err != nil {
		t.Fatal(err)
	}
	err := c.fillDetected(file)
	got := fmt.Sprint(c.Cluster.PodCIDRs, c.Cluster.ServiceCIDRs, c.Cluster.RouteByAddress, c.Node.VXLANPort,
		c.Encryption.Ports, err)
	if want := "[10.1.0.0/16] [10.96.0.0/16] true 4799 [51881 51882] <nil>"; got != want {
		t.Errorf("got %s, want %s", got, want)
	}
}

func TestAgentRejectsAChangeOfFixedValues(t *testing.T) {
	file := filepath.Join(t.TempDir(), "detected.yaml")
	if err := os.WriteFile(file, []byte("cluster: {name: east, chained: true}"), 0o600); err != nil {
		t.Fatal(err)
	}
	for i, cluster := range []ClusterConfig{
		{Name: "east", Chained: true}, {Name: "east-prod", Chained: true}, {Name: "east"},
		{Name: "east", Chained: true, RouteByAddress: true},
	} {
		c := Config{Cluster: cluster}
		if err := c.fillDetected(file); (err == nil) != (i == 0) {
			t.Errorf("%+v: %v", cluster, err)
		}
	}
}

func TestMTULeavesRoomForIPv6(t *testing.T) {
	for _, tc := range []struct {
		pods string
		mtu  int
		ok   bool
	}{
		{"10.1.0.0/16", 0, true}, {"10.1.0.0/16", 1280, true}, {"10.1.0.0/16", 1279, false},
		{"fd00::/48", 1439, false}, {"fd00::/48", 1440, true},
	} {
		var c Config
		c.Cluster.PodCIDRs = []netip.Prefix{netip.MustParsePrefix(tc.pods)}
		c.Node.MTU = tc.mtu
		if err := c.checkMTU(); (err == nil) != tc.ok {
			t.Errorf("%+v: %v", tc, err)
		}
	}
}
