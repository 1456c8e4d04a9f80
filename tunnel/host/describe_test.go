package host

import (
	"strings"
	"testing"

	"causeway/tunnel/internal/tunneltest"
)

func TestDescriptionsShowTheNodesNetwork(t *testing.T) {
	s := newNATTopology(t)
	s.serveGatewayIPs()
	s.mapAllHostPorts()

	for want, describe := range map[string]func() ([]byte, error){
		"address 198.18.0.2/24":    DescribeInterfaces,
		"100.64.64.7/32":           DescribeRoutes,
		"fd00:10:1:1::/64":         DescribeRoutes,
		"table hostports chain in": DescribeNftables,
		"expr.NAT":                 DescribeNftables,
	} {
		tunneltest.In(t, s.node, func() {
			if text, err := describe(); err != nil || !strings.Contains(string(text), want) {
				t.Errorf("%q is missing: %v\n%s", want, err, text)
			}
		})
	}
}
