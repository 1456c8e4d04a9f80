package identity

import (
	"fmt"
	"reflect"
	"slices"
	"testing"

	"causeway/internal/codec"
)

// Each target checks that its decoder handles arbitrary input, and that a
// decoded value survives a round trip.

func FuzzDecodeNode(f *testing.F) {
	f.Add(nodeKey, []byte(nodeValue))
	f.Add("causeway/v1/nodes/east/n",
		[]byte(`{"cluster":"east","clusterID":1,"name":"n","address":"2001:db8::11","podCIDRs":["10.1.1.0/24","fd00:10:0:1::/64"],"instance":"i","incarnation":1}`))
	f.Add(node3Key, []byte(node3Value))
	f.Add(node3Key, []byte(`{"cluster":"east","clusterID":1,"name":"node3","address":"10.0.0.1","podCIDRs":["10.1.3.0/29"],"instance":"i","gossipKey":"","tunnelKeys":[],"mtu":576,"incarnation":1}`))
	f.Fuzz(func(t *testing.T, key string, value []byte) {
		if n, err := DecodeNode(key, value); err == nil {
			again(t, n, NodeKey(n.Cluster, n.Name), EncodeNode(n), DecodeNode)
		}
	})
}

func FuzzDecodeAddress(f *testing.F) {
	f.Add(addressKey, []byte(addressValue))
	f.Add("causeway/v1/addresses/east/2001:db8::1",
		[]byte(`{"ip":"2001:db8::1","identity":65792,"node":"n","incarnation":1}`))
	f.Fuzz(func(t *testing.T, key string, value []byte) {
		if a, err := DecodeAddress(key, value); err == nil {
			again(t, a, AddressKey(a.Cluster, a.Prefix.Addr()), EncodeAddress(a), DecodeAddress)
		}
	})
}

func FuzzDecodeIdentity(f *testing.F) {
	f.Add(idKey, []byte(idValue))
	f.Fuzz(func(t *testing.T, key string, value []byte) {
		if i, err := DecodeIdentity(key, value); err == nil {
			again(t, i, IdentityKey(i.Cluster, i.Number), EncodeIdentity(i), DecodeIdentity)
			again(t, i, LabelsKey(i.Cluster, i.Labels), EncodeIdentity(i), decodeLabels)
		}
	})
}

func FuzzDecodeCluster(f *testing.F) {
	f.Add([]byte(clusterValue))
	f.Add([]byte(`{"name":"east","id":1,"podCIDRs":["10.1.0.0/16","fd00:10::/48"],"serviceCIDRs":["fd00:1::/112","100.64.64.0/18"],"version":"v0.2.0"}`))
	f.Fuzz(func(t *testing.T, value []byte) {
		if c, err := DecodeCluster(ClusterKey, value); err == nil {
			if len(c.Capabilities) == 0 {
				c.Capabilities = nil // an empty list is not stored
			}
			again(t, c, ClusterKey, EncodeCluster(c), DecodeCluster)
		}
	})
}

func FuzzDecodeHeartbeat(f *testing.F) {
	f.Add([]byte(beatValue))
	f.Fuzz(func(t *testing.T, value []byte) {
		if h, err := DecodeHeartbeat(HeartbeatKey, value); err == nil {
			again(t, h, HeartbeatKey, EncodeHeartbeat(h), DecodeHeartbeat)
			again(t, h, SyncedKey("east", h.Node), EncodeHeartbeat(h), DecodeSynced)
		}
	})
}

func FuzzDecodeNodeMarker(f *testing.F) {
	const departed = `"node":"n","departed":[{"ip":"10.1.1.2","pod":7},{"ip":"fd00::2","pod":4294967295}]}`
	f.Add([]byte(beatValue))
	f.Add([]byte(`{"at":"2026-01-01T00:00:00+01:00",` + departed))
	// In UTC, these times are outside of the years that JSON can hold.
	f.Add([]byte(`{"at":"0000-01-01T00:00:00+01:00",` + departed))
	f.Add([]byte(`{"at":"9999-12-31T23:59:59-01:00",` + departed))

	f.Fuzz(func(t *testing.T, value []byte) {
		m := DecodeNodeMarker(value)
		stored := EncodeNodeMarker(m)
		if len(stored) > codec.MaxValue {
			return // Escapes have made it longer.
		}

		got := DecodeNodeMarker(stored)
		if !got.At.Equal(m.At) || got.Node != m.Node || !slices.Equal(got.Departed, m.Departed) {
			t.Errorf("%+v, stored again as %s, is %+v", m, stored, got)
		}
	})
}

// FuzzNamedPorts checks that a label's value does not affect a port that is added to it.
func FuzzNamedPorts(f *testing.F) {
	f.Add("TCP-8080_UDP-53", uint16(80))
	f.Add("TCP-65536_TCP--1_-_TCP", uint16(65535))

	f.Fuzz(func(t *testing.T, value string, port uint16) {
		want := append(NamedPorts(value, "TCP"), port)
		longer := fmt.Sprintf("%s_TCP-%d_UDP-53", value, port)
		if got := NamedPorts(longer, "TCP"); !slices.Equal(got, want) {
			t.Errorf("%q has the ports %v, want %v", longer, got, want)
		}
	})
}

func again[T any](t *testing.T, row T, key string, value []byte, decode func(string, []byte) (T, error)) {
	t.Helper()
	got, err := decode(key, value)
	if err != nil || !reflect.DeepEqual(got, row) {
		t.Errorf("%+v, stored again under %s as %s, is %+v, %v", row, key, value, got, err)
	}
}

func FuzzDecodeClaimAndDrain(f *testing.F) {
	f.Add(ClaimsPrefix("east")+"n/10.1.1.2", []byte(`{"ip":"10.1.1.2","identity":65792,"node":"n","incarnation":1,"claimed":5}`))
	f.Add(DrainKey("east"), []byte(`{"cluster":"east","drained":true,"since":"2026-01-01T00:00:00+01:00"}`))
	f.Fuzz(func(t *testing.T, key string, value []byte) {
		if a, err := DecodeClaim(key, value); err == nil {
			again(t, a, key, EncodeAddress(a), DecodeClaim)
		}
		if d, err := DecodeDrain(key, value); err == nil {
			again(t, d, key, EncodeDrain(d), DecodeDrain)
		}
	})
}
