package etcd

import (
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"causeway/internal/dev/testenv"
	"causeway/kvstore"
	"causeway/kvstore/fake"
	"causeway/kvstore/quota"
)

func memoryHarness(t *testing.T) *harness {
	server := fake.NewMemory()
	t.Cleanup(func() { server.Close() })
	var clients []*fake.Memory
	away := func(during func()) {
		for _, c := range clients {
			c.Disconnect()
		}
		during()
		for _, c := range clients {
			c.Reconnect()
		}
	}
	open := func(t *testing.T, q quota.Quota) kvstore.Store {
		c := server.Client()
		c.SetQuota(q)
		clients = append(clients, c)
		t.Cleanup(func() { c.Close() })
		return c
	}
	return &harness{
		open:    func(t *testing.T) kvstore.Store { return open(t, quota.Quota{}) },
		limited: open,
		expire: func(t *testing.T, during func(kvstore.Store)) {
			away(func() { server.ExpireLeases(); during(server) })
		},
		cut: func(t *testing.T, during func(kvstore.Store)) {
			away(func() { during(server); server.Compact() })
		},
		wipe: func(*testing.T) { server.Wipe() },
	}
}

// etcdHarness starts a server whose clients reach it through a proxy, so that
// the network can be cut.
func etcdHarness(t *testing.T) *harness {
	server := startProcess(t)
	link := startLink(t, server.config.ListenClient)
	const ttl = 2 * time.Second
	open := func(t *testing.T, q quota.Quota) kvstore.Store {
		return server.dial(t, func(c *Config) {
			c.Endpoints = []string{link.address}
			c.LeaseTTL = ttl
			c.Quota = q
		})
	}
	return &harness{
		open:    func(t *testing.T) kvstore.Store { return open(t, quota.Quota{}) },
		limited: open,
		expire: func(t *testing.T, during func(kvstore.Store)) {
			link.cut()
			direct := server.dial(t, nil)
			testenv.Eventually(t, "all leases expire", func() bool {
				resp, err := direct.(*etcd).client.Leases(t.Context())
				return err == nil && len(resp.Leases) == 0
			})
			during(direct)
			link.heal()
		},
		cut: func(t *testing.T, during func(kvstore.Store)) {
			link.cut()
			direct := server.dial(t, nil)
			during(direct)
			compact(t, direct)
			link.heal()
		},
		wipe: func(t *testing.T) {
			server.kill()
			server.wipe(t)
			server.start(t)
		},
	}
}

func compact(t *testing.T, s kvstore.Store) {
	t.Helper()
	_, err := s.(*etcd).client.Compact(t.Context(), s.Status().Revision, clientv3.WithCompactPhysical())
	must(t, err)
}
