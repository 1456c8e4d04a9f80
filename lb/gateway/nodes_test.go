package gateway

import (
	"fmt"
	"testing"
)

func TestListenersCannotTakeCausewaysPorts(t *testing.T) {
	for protocol, ports := range map[string][]int{
		"TCP": {7956, 7957, 7958, 7961, 7962, 7963, 7964, 7965, 7966, 7967, 7968, 7970, 7971},
		"UDP": {4789, 7956, 7957, 7965, 7970, 7971, 7972, 8473, 51871, 51872, 4799, 51881, 51882},
	} {
		for _, port := range ports {
			t.Run(fmt.Sprint(protocol, port), func(t *testing.T) {
				listeners := fmt.Sprintf("{name: l, port: %d, protocol: %s}, ", port, protocol) +
					"{name: free, port: 7969, protocol: TCP}"
				for _, cfg := range []Config{standalone, {Addresses: Nodes}} {
					c := newCluster(t, cfg, node("a", "10.0.0.1"), gatewayWith(listeners))
					c.expect("Gateway gw", "l:Accepted=False/PortUnavailable free:Programmed=True/Programmed")
				}
			})
		}
	}
}
