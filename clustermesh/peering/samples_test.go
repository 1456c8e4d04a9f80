package peering

import (
	"testing"
	"time"

	"causeway/clustermesh/peering/internal/peeringtest"
	"causeway/clustermesh/peering/preflight"
	"causeway/clustermesh/peering/records"
	"causeway/clustermesh/peering/tokens"
	"causeway/identity"
	"causeway/identity/pki"
)

// samplePeer is west, as it is in east's store.
func samplePeer(t testing.TB) records.Peer {
	authority := mustGet[*pki.Authority](t)(pki.NewAuthority("west", time.Now()))
	pair := mustGet[pki.Pair](t)(authority.Issue(pki.Request{User: "peer-east-aaaaaaaa"}, time.Now()))
	return records.Peer{
		Cluster: peeringtest.Cluster("west", 2), State: records.Connected,
		Since:          time.Date(2026, 10, 1, 12, 0, 0, 0, time.UTC),
		StoreEndpoints: []string{"https://172.29.2.2:2379"}, Endpoints: []string{"172.29.2.11:7958"},
		Authority: string(authority.CertPEM()),
		Cert:      string(pair.Cert), Key: string(pair.Key), User: "peer-west-bbbbbbbb",
		UserExpires: time.Date(2026, 12, 30, 12, 0, 0, 0, time.UTC),
	}
}

func sampleToken() tokens.Token {
	t := tokens.New()
	t.Mesh = "causeway"
	t.Cluster = "west"
	t.Endpoints = []string{
		"172.29.2.11:7958", "[fd00::1]:7958", "west.example:7958",
	}
	t.Authority[0] = 7
	t.Expires = time.Date(2026, 10, 1, 12, 0, 0, 0, time.UTC)
	return t
}

func sampleSide(name string, id identity.ClusterID, peers ...preflight.KnownPeer) preflight.Side {
	return preflight.Side{
		Protocol: preflight.Protocol, Mesh: "causeway",
		Info: peeringtest.Cluster(name, id), Authority: pki.Fingerprint{byte(id)},
		Ring: []byte{byte(id)}, Peers: peers,
	}
}

func sampleKnown(name string, id identity.ClusterID, state records.State) preflight.KnownPeer {
	since := time.Date(2026, 10, 1, 12, 0, 0, 0, time.UTC)
	return preflight.KnownPeer{
		Info: peeringtest.Cluster(name, id), State: state, Since: since, Authority: pki.Fingerprint{byte(id)},
		Replaceable: state == records.Left,
	}
}
