//go:build linux

package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"time"
)

// tunnelPackets counts the packets on a node's tunnel interfaces, in both directions.
type tunnelPackets struct{ vxlan, wireGuard int64 }

func (b *bed) tunnelPackets(ctx context.Context) (n tunnelPackets, err error) {
	out, err := output(b.testbed(ctx, "exec", b.nodes()[0], "--", "ip", "-json", "-details", "-stats", "link"))
	if err != nil {
		return n, err
	}
	var links []struct {
		LinkInfo struct {
			Kind string `json:"info_kind"`
		}
		Stats64 struct{ RX, TX struct{ Packets int64 } }
	}
	err = json.Unmarshal([]byte(out), &links)
	for _, link := range links {
		switch packets := link.Stats64.RX.Packets + link.Stats64.TX.Packets; link.LinkInfo.Kind {
		case "vxlan":
			n.vxlan += packets
		case "wireguard", "tun":
			n.wireGuard += packets
		}
	}
	return n, err
}

// verifyEncapsulation checks by the interfaces' counters that a route uses the
// intended tunnels and no others.
func (b *bed) verifyEncapsulation(ctx context.Context, o options, r route, port int) error {
	cpus, err := allowedCPUs()
	if err != nil {
		return err
	}
	before, err := b.tunnelPackets(ctx)
	if err != nil {
		return err
	}
	s, err := r.sample(roundTrips, port, 200*time.Millisecond, cpus[0], cpus[0])
	if err != nil {
		return err
	}
	after, err := b.tunnelPackets(ctx)
	if err != nil {
		return err
	}
	wireGuard := after.wireGuard - before.wireGuard
	if b.mesh && b.side == encrypted {
		return checkTunnel("WireGuard", true, wireGuard, s.Units)
	}
	return errors.Join(checkTunnel("WireGuard", false, wireGuard, s.Units), checkTunnel("VXLAN", !o.native, after.vxlan-before.vxlan, s.Units))
}

// checkTunnel fails unless a tunnel carried both packets of every round trip, or if
// it should be unused, only a little other traffic.
func checkTunnel(name string, used bool, packets, trips int64) error {
	switch {
	case used && packets < 2*trips:
		return fmt.Errorf("traffic bypasses %s, which carried %d packets during %d round trips", name, packets, trips)
	case !used && packets > trips/10:
		return fmt.Errorf("traffic uses %s, which carried %d packets during %d round trips", name, packets, trips)
	}
	return nil
}
