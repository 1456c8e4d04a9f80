package retract

import (
	"context"
	"log/slog"
	"net/netip"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"causeway/clustermesh/table"
	"causeway/clustermesh/table/tabletest"
	"causeway/identity"
	"causeway/internal/dev/testenv/bubble"
	"causeway/internal/l4"
	"causeway/lb"
)

func TestWhichBackendsAreWithdrawn(t *testing.T) {
	ip := netip.MustParseAddr("10.1.1.5")
	slice := lb.Slice{
		Cluster: "vms", ClusterID: 1, Service: lb.Name{Namespace: "shop", Name: "db"}, Slice: "vm1", Node: "vm1",
		Incarnation: 1, Ports: []lb.BackendPort{{Protocol: l4.TCP, Port: 80}}, Backends: []lb.SliceBackend{{Address: ip}},
	}
	pod := identity.Address{
		Cluster: "vms", ClusterID: 1, Prefix: netip.PrefixFrom(ip, 32), Identity: identity.Compose(1, 300), Node: "vm1",
		NodeAddress: netip.MustParseAddr("192.0.2.1"), Endpoint: "shop/earlier",
	}
	keys := []string{identity.AddressKey("vms", ip), slice.Key()}
	file := filepath.Join(t.TempDir(), "backends.json")
	for i, run := range []struct {
		name                               string
		publishes, ready, rebooted, synced bool
		want                               []string
	}{
		{name: "first run", publishes: true, synced: true},
		{name: "restart with a ready backend", ready: true},
		{name: "restart with a failed backend", want: keys},
		{name: "restart that publishes again", publishes: true},
		{name: "reboot, and the IP is reused", rebooted: true, ready: true, want: keys},
		{name: "second reboot", rebooted: true, want: keys},
		{name: "etcd returns", synced: true},
		{name: "reboot after that", rebooted: true},
	} {
		bubble.Test(t, func(t *testing.T) {
			tables := tabletest.New(t)
			ep := identity.Endpoint{Namespace: "shop", Name: "db", Address: ip, State: identity.EndpointNotReady}
			if run.ready {
				ep.State = identity.EndpointReady
			}
			tabletest.Put(t, tables, tables.Endpoints, ep)
			if run.publishes {
				slice.Sequence = uint64(i + 1)
				pod.Version = identity.Version{Incarnation: 1, Sequence: slice.Sequence}
				for k, value := range [][]byte{identity.EncodeAddress(pod), lb.EncodeSlice(slice)} {
					tabletest.Put(t, tables, tables.Publications, table.Publication{Key: keys[k], Value: string(value)})
				}
			}
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()
			synced := make(chan struct{})
			if run.synced {
				close(synced)
			}

			var got []string
			err := Run(ctx, Config{
				Tables: tables, File: file, Rebooted: run.rebooted, Synced: synced,
				Withdraw: func(key string, _ []byte) { got = append(got, key) }, Log: slog.New(slog.DiscardHandler),
			})
			slices.Sort(got)
			if err != nil || !slices.Equal(got, run.want) {
				t.Errorf("%s: withdrew %v (%v), want %v", run.name, got, err, run.want)
			}
		})
	}
}
