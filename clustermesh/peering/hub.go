package peering

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"time"

	"causeway/clustermesh/internal/nodelink"
	"causeway/clustermesh/peering/declaration"
	"causeway/clustermesh/peering/internal/peerclient"
	"causeway/clustermesh/peering/internal/peernet"
	"causeway/clustermesh/peering/internal/rpc"
	"causeway/clustermesh/peering/peercheck"
	"causeway/clustermesh/peering/preflight"
	"causeway/clustermesh/peering/records"
	"causeway/clustermesh/peering/tokens"
	"causeway/identity/pki"
	"causeway/internal/wait/rtt"
	"causeway/kvstore"
)

// Two clusters that only dial out connect through a hub: a transit peer of both,
// which relays their streams and WireGuard datagrams. This file has their part, and
// hubconsent.go the hub's.
//
// The hub takes no part in authentication. The token or the Peering's secret reaches
// the other cluster without it, and TLS is end to end. An introduction would let the
// hub replace the token, and so never results in this path, nor replaces a peer on it.

// hubTimeout outlasts the retries of Config.DialTransit, whose error has the cause.
const hubTimeout = 10 * time.Second

// checkTakeover rejects an introduced cluster that has the name of a peer behind a
// hub, but another CA. The hub could otherwise withhold that peer's renewals until
// its record can be replaced, and then introduce itself under the name. A name
// that a Peering expects through a hub is reserved likewise.
func (l *localCluster) checkTakeover(
	ctx context.Context, own preflight.Side, name string, authority pki.Fingerprint,
) error {
	entry, err := l.Store.Get(ctx, tokens.GuestsPrefix+tokens.PeeringGuest+name)
	if err != nil && !errors.Is(err, kvstore.ErrNotFound) {
		return fmt.Errorf("cluster %s cannot read its etcd: %w", own.Info.Name, err)
	}
	if g := new(tokens.Guest); json.Unmarshal(entry.Value, g) == nil && g.Hub != "" {
		return takeoverError{fmt.Errorf("cluster %s has a Peering for %s through a hub, "+
			"so it accepts no introduction of it", own.Info.Name, name)}
	}
	if k, found := own.Peer(name); found && k.Hub != "" && k.Authority != authority {
		return takeoverError{fmt.Errorf("cluster %s reaches another cluster called %s through the hub %s, "+
			"which an introduction cannot replace: run clustermesh disconnect %[2]s there first",
			own.Info.Name, name, k.Hub)}
	}
	return nil
}

// takeoverError is a rejection by checkTakeover, as opposed to a local failure.
type takeoverError struct{ error }

// checkOwnHub returns why a new token cannot name a hub, or nil.
func (l *localCluster) checkOwnHub(ctx context.Context, hub string) error {
	if err := records.CheckVia(hub, "", ""); err != nil {
		return err
	}
	own, err := l.side(ctx)
	if err != nil {
		return err
	}
	return preflight.CheckHub(own, hub)
}

// agreeOnHub checks that the user has named the token's hub, and prepares its use.
func (c *connect) agreeOnHub(ctx context.Context) error {
	switch t := c.token; {
	case !c.requested && t.Hub != "":
		return fmt.Errorf("an introduction cannot connect through a hub, and the token has the hub %s", t.Hub)
	case !c.requested:
		return c.local.checkTakeover(ctx, c.own, t.Cluster, t.Authority)
	case t.Hub == "" && c.via == "":
		return nil
	case t.Hub == "":
		return fmt.Errorf("cluster %s has not agreed to the hub %s: create the token there with "+
			"clustermesh token create --via %[2]s, or set spec.via in its Peering", t.Cluster, c.via)
	case c.via != t.Hub:
		return fmt.Errorf("cluster %s asks to connect through the hub %s: to agree, pass --via %[2]s, "+
			"or set spec.via: %[2]s in the Peering", t.Cluster, t.Hub)
	}
	if err := cmp.Or(records.CheckVia(c.via, c.token.Cluster, c.choice), preflight.CheckHub(c.own, c.via)); err != nil {
		return err
	}
	c.own.Hub = c.via
	c.choice = records.ChooseTransit
	c.isolated = true
	return nil
}

// dialHub is dial for a token that has a hub.
func (c *issuerConn) dialHub(ctx context.Context, own preflight.Side, report func(peercheck.Check)) error {
	t := c.token
	p := c.apiProbe(own, t.Cluster+" through "+t.Hub, report)
	var conn net.Conn
	timeout := rtt.Timeout(hubTimeout, c.network.RTT(t.Hub), 10)
	err := p.Step(ctx, peercheck.CheckHub, timeout, func(ctx context.Context) (detail string, err error) {
		conn, err = c.network.DialHub(ctx, t.Hub, t.Cluster)
		return "all three clusters agree", err
	})
	if err != nil {
		return fmt.Errorf("cluster %s cannot be reached: %w", t.Cluster, err)
	}
	secure, err := p.Secure(ctx, conn)
	if err != nil {
		return fmt.Errorf("the hub %s did not relay a connection to the cluster that issued the token: %w", t.Hub, err)
	}
	c.endpoint = peerclient.AnyAgent
	c.link, err = rpc.NewLink(nodelink.NewConn(secure, t.Cluster))
	return err
}

// planHub is planPath for a connection through a hub.
func (c *connect) planHub() {
	c.notice(StagePlan, "path: transit through the hub %s, which relays only encrypted traffic", c.own.Hub)
	if k, _ := c.own.Peer(c.own.Hub); k.Introduced {
		c.notice(StagePlan, "the connection with %s is not isolated, so it can still introduce clusters to %s, "+
			"under any name that is not in use", c.own.Hub, c.own.Info.Name)
	}
}

// reachThroughHub is reachDeclared for a declaration that has a hub.
func (h *Holder) reachThroughHub(ctx context.Context, d declaration.Declaration, pin nodelink.Pin) (*rpc.Link, error) {
	own, err := h.paths.ownSide(ctx)
	if err == nil {
		err = preflight.CheckHub(own, d.Via)
	}
	if err != nil {
		return nil, &peernet.HubError{Err: err}
	}
	conn, err := h.network.DialHub(ctx, d.Via, d.Peer)
	if err != nil {
		return nil, err
	}
	dial := func(context.Context, string) (net.Conn, error) { return conn, nil }
	l, err := h.network.Reach(ctx, dial, pin, []string{peerclient.AnyAgent})
	if err != nil {
		conn.Close()
	}
	return l, err
}

// viaChanged returns an error if a connection does not have its declaration's hub.
func viaChanged(d declaration.Declaration, p records.Peer) error {
	if d.Via == p.Hub() {
		return nil
	}
	return fmt.Errorf("the connection's hub is %s, but spec.via is %s: a hub cannot change while the clusters "+
		"are connected, so delete the Peering %s and create it again",
		cmp.Or(p.Hub(), "none"), cmp.Or(d.Via, "not set"), d.Peer)
}

// errHubPath rejects a path change of a peer behind a hub.
var errHubPath = errors.New("the clusters are connected through a hub: to leave it, disconnect and connect again; " +
	"to change the transport, set the path of each connection with the hub")
