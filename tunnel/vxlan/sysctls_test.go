package vxlan

import (
	"os"
	"strings"
	"testing"

	"causeway/tunnel/internal/sysctl"
	"causeway/tunnel/internal/tunneltest"
)

func readSysctl(t *testing.T, path string) string {
	t.Helper()
	data, err := os.ReadFile("/proc/sys/net/" + path)
	must(t, err)
	return strings.TrimSpace(string(data))
}

// With forwarding on, a node still accepts router advertisements on exactly the
// links where it did before.
func TestForwardIPv6(t *testing.T) {
	tunneltest.InNode(t, func() {
		if _, err := os.Stat("/proc/sys/net/ipv6"); err != nil {
			t.Log("the kernel has no IPv6")
			return
		}
		must(t, sysctl.Set("ipv6/conf/eth0/accept_ra", "1"))
		must(t, sysctl.Set("ipv6/conf/peer/accept_ra", "0"))
		if _, err := Ensure(Config{Address: tunneltest.Self}); err != nil {
			t.Error(err)
		}
		if got := readSysctl(t, "ipv6/conf/all/forwarding"); got != "0" {
			t.Errorf("without IPv6 pods forwarding is %s", got)
		}
		for range 2 {
			must(t, setSysctls(Config{Name: DefaultName, IPv6: true}))
			for path, want := range map[string]string{
				"all/forwarding": "1", "eth0/forwarding": "1", "eth0/accept_ra": "2", "peer/accept_ra": "0",
				DefaultName + "/accept_ra": "0",
			} {
				if got := readSysctl(t, "ipv6/conf/"+path); got != want {
					t.Errorf("%s is %s, want %s", path, got, want)
				}
			}
		}
	})
}
