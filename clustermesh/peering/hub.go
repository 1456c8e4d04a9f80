package peering

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"time"

	"causeway/clustermesh/internal/nodelink"
	"causeway/identity/pki"
	"causeway/internal/validate"
	"causeway/internal/wait/rtt"
	"causeway/kvstore"
	"causeway/tunnel/transit"
)

// Two clusters that only dial out connect through a hub: a transit peer of both,
// which relays their streams and WireGuard datagrams. This file has their part, and
// hubconsent.go the hub's.
//
// The hub takes no part in authentication. The token or the Peering's secret reaches
// the other cluster without it, and TLS is end to end. An introduction would let the
// hub replace the token, and so never results in this path, nor replaces a peer on it.

// CheckHub is a stream through a hub to a cluster that is not connected yet.
const CheckHub = "hub"

// hubTimeout outlasts the retries of Config.DialTransit, whose error has the cause.
const hubTimeout = 10 * time.Second

// Hub returns the cluster through which the peer is reached, or "".
func (p *Peer) Hub() string {
	if p.Transit == nil {
		return ""
	}
	return p.Transit.Hub
}

// checkVia validates the name of a hub, which may be empty, and its use with a path.
func checkVia(hub, peer string, path PathChoice) error {
	switch {
	case hub == "":
		return nil
	case hub == peer:
		return fmt.Errorf("cluster %.80q cannot be its own hub: name a third cluster", hub)
	case !path.allows(ChooseTransit):
		return fmt.Errorf("the path %.40s cannot be forced through a hub: set it on the connections with the hub", path)
	}
	if err := validate.Name("cluster", hub); err != nil {
		return fmt.Errorf("hub: %w", err)
	}
	return nil
}

// checkHub returns why a cluster cannot use one of its peers as a hub, or nil.
// Whether the hub agrees shows only when a stream crosses it.
func checkHub(own side, hub string) error {
	self := own.info.Name
	switch k, found := own.peer(hub); {
	case hub == self:
		return fmt.Errorf("%s is this cluster: a hub is not an end of the connection, "+
			"and only needs clustermesh hub allow", hub)
	case !found || k.state != Connected:
		return fmt.Errorf("cluster %s is not connected with the hub %s: create a token in %[2]s, "+
			"and run in %[1]s: clustermesh connect TOKEN --path transit", self, hub)
	case k.hub != "":
		return fmt.Errorf("cluster %s reaches %s through the hub %s, and a path can have only one hub",
			self, hub, k.hub)
	case !k.byTransit:
		return fmt.Errorf("cluster %s does not reach the hub %s through transit nodes: "+
			"run in %[1]s: clustermesh peers set-path %[2]s transit", self, hub)
	}
	return nil
}

// hubObstacle is pathObstacle for two clusters whose token has a hub.
func hubObstacle(joiner, issuer side, choice PathChoice) string {
	if choice != ChooseTransit {
		return fmt.Sprintf("the token is only valid through the hub %s", cmp.Or(joiner.hub, issuer.hub))
	}
	return ""
}

// checkTakeover rejects an introduced cluster that has the name of a peer behind a
// hub, but another CA. The hub could otherwise withhold that peer's renewals until
// its record can be replaced, and then introduce itself under the name. A name
// that a Peering expects through a hub is reserved likewise.
func (l *localCluster) checkTakeover(ctx context.Context, own side, name string, authority pki.Fingerprint) error {
	entry, err := l.Store.Get(ctx, guestsPrefix+peeringGuest+name)
	if err != nil && !errors.Is(err, kvstore.ErrNotFound) {
		return fmt.Errorf("cluster %s cannot read its etcd: %w", own.info.Name, err)
	}
	if g := new(Guest); json.Unmarshal(entry.Value, g) == nil && g.Hub != "" {
		return takeoverError{fmt.Errorf("cluster %s has a Peering for %s through a hub, "+
			"so it accepts no introduction of it", own.info.Name, name)}
	}
	if k, found := own.peer(name); found && k.hub != "" && k.authority != authority {
		return takeoverError{fmt.Errorf("cluster %s reaches another cluster called %s through the hub %s, "+
			"which an introduction cannot replace: run clustermesh disconnect %[2]s there first",
			own.info.Name, name, k.hub)}
	}
	return nil
}

// takeoverError is a rejection by checkTakeover, as opposed to a local failure.
type takeoverError struct{ error }

// checkOwnHub returns why a new token cannot name a hub, or nil.
func (l *localCluster) checkOwnHub(ctx context.Context, hub string) error {
	if err := checkVia(hub, "", ""); err != nil {
		return err
	}
	own, err := l.side(ctx)
	if err != nil {
		return err
	}
	return checkHub(own, hub)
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
	if err := cmp.Or(checkVia(c.via, c.token.Cluster, c.choice), checkHub(c.own, c.via)); err != nil {
		return err
	}
	c.own.hub = c.via
	c.choice = ChooseTransit
	c.isolated = true
	return nil
}

// dialHub opens a stream through a hub to the peering API of a cluster that is not
// a peer yet.
func (n *network) dialHub(ctx context.Context, hub, cluster string) (net.Conn, error) {
	conn, err := n.dialTransit(ctx, hub, string(transit.Onward), cluster)
	if err != nil {
		return nil, &hubError{err}
	}
	return conn, nil
}

// hubError is a failure to open a stream through a hub. Its text has the fix.
type hubError struct{ err error }

func (e *hubError) Error() string { return e.err.Error() }
func (e *hubError) Unwrap() error { return e.err }

// dialHub is dial for a token that has a hub.
func (c *issuerConn) dialHub(ctx context.Context, own side, report func(Check)) error {
	t := c.token
	p := c.apiProbe(own, t.Cluster+" through "+t.Hub, report)
	var conn net.Conn
	timeout := rtt.Timeout(hubTimeout, c.network.rttTo(t.Hub), 10)
	err := p.step(ctx, CheckHub, timeout, func(ctx context.Context) (detail string, err error) {
		conn, err = c.network.dialHub(ctx, t.Hub, t.Cluster)
		return "all three clusters agree", err
	})
	if err != nil {
		return fmt.Errorf("cluster %s cannot be reached: %w", t.Cluster, err)
	}
	secure, err := p.secure(ctx, conn)
	if err != nil {
		return fmt.Errorf("the hub %s did not relay a connection to the cluster that issued the token: %w", t.Hub, err)
	}
	c.endpoint = anyAgent
	c.link, err = newLink(nodelink.NewConn(secure, t.Cluster))
	return err
}

// planHub is planPath for a connection through a hub.
func (c *connect) planHub() {
	c.notice(StagePlan, "path: transit through the hub %s, which relays only encrypted traffic", c.own.hub)
	if k, _ := c.own.peer(c.own.hub); k.introduced {
		c.notice(StagePlan, "the connection with %s is not isolated, so it can still introduce clusters to %s, "+
			"under any name that is not in use", c.own.hub, c.own.info.Name)
	}
}

// hubContactFailed is contactFailed for a stream that did not get through a hub.
func hubContactFailed(self, peer string, left bool, err *hubError) *Standing {
	switch noOffer := strings.Contains(err.Error(), transit.NoOffer); {
	case noOffer && left:
		return standing(ReasonPeerDisconnected, "cluster %s has disconnected this cluster: to reconnect, "+
			"create the Peering %s there; otherwise delete this one", peer, self)
	case noOffer:
		return standing(ReasonWaitingForPeer, "cluster %s has no valid Peering with the same spec.via: "+
			"create the Peering %s there", peer, self)
	}
	return standing(ReasonPeerUnreachable, "%s", err)
}

// reachThroughHub is reachDeclared for a declaration that has a hub.
func (h *Holder) reachThroughHub(ctx context.Context, d Declaration, pin nodelink.Pin) (*link, error) {
	own, err := h.paths.ownSide(ctx)
	if err == nil {
		err = checkHub(own, d.Via)
	}
	if err != nil {
		return nil, &hubError{err}
	}
	conn, err := h.network.dialHub(ctx, d.Via, d.Peer)
	if err != nil {
		return nil, err
	}
	dial := func(context.Context, string) (net.Conn, error) { return conn, nil }
	l, err := h.network.reach(ctx, dial, pin, []string{anyAgent})
	if err != nil {
		conn.Close()
	}
	return l, err
}

// viaChanged returns an error if a connection does not have its declaration's hub.
func viaChanged(d Declaration, p Peer) error {
	if d.Via == p.Hub() {
		return nil
	}
	return fmt.Errorf("the connection's hub is %s, but spec.via is %s: a hub cannot change while the clusters "+
		"are connected, so delete the Peering %s and create it again",
		cmp.Or(p.Hub(), "none"), cmp.Or(d.Via, "not set"), d.Peer)
}

// hubInUse returns why the connection with a hub must stay on the transit path, or "".
// A hub that is on another path may move back.
func hubInUse(own side, hub string) string {
	if k, _ := own.peer(hub); !k.byTransit {
		return ""
	}
	i := slices.IndexFunc(own.peers, func(k knownPeer) bool { return k.hub == hub })
	if i < 0 {
		return ""
	}
	return fmt.Sprintf("cluster %s reaches %s through the hub %s, which relays only on the transit path: "+
		"first run in %[1]s: %[4]s", own.info.Name, own.peers[i].info.Name, hub, own.peers[i].disconnectCommand())
}

// errHubPath rejects a path change of a peer behind a hub.
var errHubPath = errors.New("the clusters are connected through a hub: to leave it, disconnect and connect again; " +
	"to change the transport, set the path of each connection with the hub")
