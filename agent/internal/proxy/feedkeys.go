package proxy

import (
	"net"
	"reflect"

	"github.com/cilium/statedb"

	"causeway/clustermesh/table"
	"causeway/lb/l7/state"
	"causeway/policy/inspection"
)

// ListenPodsFeed opens a socket in a supervisor's directory that only root and
// the pods' proxy can connect to. It serves nothing but the feed, so that proxy
// has no access to the local API once it has dropped root.
func ListenPodsFeed(dir string) (socket string, _ net.Listener, _ error) {
	socket = GatewayFeedSocket(dir)
	listener, err := listenFeed(podsRole, socket, state.KeysUID)
	return socket, listener, err
}

// keyChanges sends the keys for TLS inspection whenever they have changed.
type keyChanges struct {
	feed *Feed
	sent *inspection.Keys
}

func (c *keyChanges) inputs() []table.Input {
	if c.feed.Keys == nil {
		return nil
	}
	return []table.Input{table.When(c.feed.Keys.Changed, func(statedb.ReadTxn) error { return nil })}
}

func (c *keyChanges) take() []state.Update {
	if c.feed.Keys == nil {
		return nil
	}
	keys := c.feed.Keys.Keys()
	if keys == nil || reflect.DeepEqual(keys, c.sent) {
		return nil
	}
	c.sent = keys
	return []state.Update{{Keys: keys}}
}
