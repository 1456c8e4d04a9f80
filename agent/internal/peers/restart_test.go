package peers

import (
	"testing"
	"time"

	"causeway/clustermesh/gossip"
	"causeway/identity"
	"causeway/internal/dev/testenv/bubble"
	"causeway/observe/api"
)

func TestAPeerIsUnknownAfterARestart(t *testing.T) {
	joining := api.Peer{Why: []string{"joining the pool"}, Gossip: api.Plane{Detail: "joining the pool"}}
	expired := joining
	expired.Why = []string{"the certificate has expired", "joining the pool"}
	lost := gossip.Overview{Clusters: []identity.Reach{{Cluster: "near", State: identity.Unreachable}}}
	connected := api.Peer{Out: api.Path{Known: true, OK: true}}

	for name, test := range map[string]struct {
		before   *api.Peer
		after    time.Duration
		peer     api.Peer
		overview gossip.Overview
		unknown  bool
	}{
		"while gossip joins":        {peer: joining, unknown: true},
		"before the first probe":    {peer: api.Peer{}, unknown: true},
		"with evidence of a fault":  {peer: expired},
		"if others have lost it":    {peer: joining, overview: lost},
		"if it takes too long":      {peer: joining, after: PeersGrace + time.Second},
		"once it has been heard of": {peer: joining, before: &connected},
	} {
		bubble.Test(t, func(t *testing.T) {
			p := New(t.Context(), meshWithADeadPeer())
			c := p.cfg.Channels.Get("near")
			c.opened = time.Now()
			if test.before != nil {
				p.awaitsNews(c, test.before, gossip.Overview{})
			}

			time.Sleep(test.after)
			if got := p.awaitsNews(c, &test.peer, test.overview); got != test.unknown {
				t.Errorf("%s: unknown is %t", name, got)
			}
		})
	}
}
