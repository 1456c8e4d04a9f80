package peers

import (
	"log/slog"
	"net/netip"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"causeway/clustermesh"
	"causeway/clustermesh/table"
	"causeway/clustermesh/table/tabletest"
	"causeway/identity"
	"causeway/internal/dev/testenv/bubble"
	"causeway/kvstore/fake"
)

func TestStatusOfAPeerWhoseEtcdIsAwayOrHasLostEntries(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		west := fake.NewMemory()
		put := func(key string, value []byte) {
			if err := west.Put(t.Context(), key, value); err != nil {
				t.Fatal(err)
			}
		}
		cluster := identity.EncodeCluster(identity.ClusterInfo{
			Name: "west", ID: 2, PodCIDRs: []netip.Prefix{netip.MustParsePrefix("10.2.0.0/16")},
			ServiceCIDRs: []netip.Prefix{netip.MustParsePrefix("100.64.128.0/18")}, Version: "1",
		})
		put(identity.ClusterKey, cluster)
		put(identity.DrainKey("west"), identity.EncodeDrain(identity.Drain{Cluster: "west", Since: time.Now()}))
		store := west.Client()
		p := &Peers{cfg: Config{Refusals: table.NewRefusals()}}
		store.Disconnect()
		c := &Channel{Cluster: "west", ID: 2, Store: store, Follower: clustermesh.NewFollower(clustermesh.FollowerConfig{
			Cluster: "west", ID: 2, Store: store, Tables: tabletest.New(t), Refusals: p.cfg.Refusals,
			Claims: clustermesh.NewClaims(identity.ClusterInfo{Name: "east", ID: 1}), Log: slog.New(slog.DiscardHandler),
		})}
		c.record.Since = time.Now()
		tabletest.Run(t, c.Follower.Run)
		expect := func(problem string, connected bool) {
			t.Helper()
			synctest.Wait()
			_, problems := c.State(p.cfg.Refusals, time.Now())
			why := p.storeProblem(c)
			if len(problems) != 1 || !strings.Contains(problems[0].Message(), problem) || (why == "") != connected {
				t.Errorf("problems %q, not connected because of %q; want %q, connected %v",
					problems, why, problem, connected)
			}
		}
		expect("has no state of that cluster", false)
		store.Reconnect()
		synctest.Wait()
		store.Disconnect()
		expect("using the last known state", false)
		west.Wipe()
		store.Reconnect()
		expect("lost its data", true)
		put(identity.ClusterKey, cluster)
		expect("lost 1 entries", true)
	})
}
