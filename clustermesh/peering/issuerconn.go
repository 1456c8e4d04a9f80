package peering

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"slices"

	"causeway/clustermesh/internal/nodelink"
	"causeway/clustermesh/peering/internal/hostport"
	"causeway/clustermesh/peering/internal/peernet"
	"causeway/clustermesh/peering/internal/rpc"
	"causeway/clustermesh/peering/peercheck"
	"causeway/clustermesh/peering/preflight"
	"causeway/clustermesh/peering/tokens"
	"causeway/internal/wait"
	"causeway/internal/wait/hedge"
	"causeway/tunnel/transit"
)

// issuerConn is a joiner's connection to the cluster that issued a token. The
// token authenticates it, until certificates are exchanged.
type issuerConn struct {
	network *peernet.Network
	token   tokens.Token
	// dial sets the rest.
	link     *rpc.Link
	endpoint string
}

// dial opens the connection for the token's requests, at whichever address of the
// token responds first. That does not decide the path.
func (c *issuerConn) dial(ctx context.Context, own preflight.Side, report func(peercheck.Check)) (err error) {
	if c.token.Hub != "" {
		return c.dialHub(ctx, own, report)
	}
	direct, clashes := c.foreignEndpoints(own)
	if len(direct)+len(c.token.Transit) == 0 {
		return &preflight.NoPathError{
			Err:    &ConflictError{Cluster: c.token.Cluster, Conflicts: clashes},
			Advice: preflight.TokenAdvice(own, c.token),
		}
	}
	type attempt struct {
		endpoint string
		conn     *tls.Conn
		checks   []peercheck.Check
		err      error
	}
	attempts, ok := hedge.First(ctx,
		slices.Concat(direct, c.token.Transit), func(ctx context.Context, endpoint string) (a attempt, ok bool) {
			a.endpoint = endpoint
			p := c.apiProbe(own, endpoint, func(check peercheck.Check) { a.checks = append(a.checks, check) })
			if slices.Contains(c.token.Transit, endpoint) {
				a.conn, a.err = p.OpenAsGuest(ctx, tokens.GuestKey(c.token.Secret))
			} else {
				a.conn, a.err = p.Open(ctx)
			}
			return a, a.err == nil
		}, func(late attempt) { late.conn.Close() })
	last := attempts[len(attempts)-1]
	if ok && slices.Contains(c.token.Transit, last.endpoint) {
		attempts = []attempt{last} // behind NAT, the other attempts were bound to fail
	}
	var cause error
	for _, a := range attempts {
		for _, check := range a.checks {
			report(check)
		}
		if cause == nil || errors.Is(a.err, nodelink.ErrOtherCA) ||
			(len(c.token.Transit) > 0 && a.endpoint == c.token.Transit[0]) {
			cause = a.err
		}
	}
	if ok {
		c.endpoint = last.endpoint
		c.link, err = rpc.NewLink(nodelink.NewConn(last.conn, c.token.Cluster))
		return err
	}
	err = fmt.Errorf("cluster %s cannot be reached: %w", c.token.Cluster, cause)
	if wait.Expired(ctx) || errors.Is(cause, transit.ErrRejected) {
		return err
	}
	return &preflight.NoPathError{Err: err, Advice: preflight.TokenAdvice(own, c.token)}
}

// foreignEndpoints returns the token's API endpoints, except those at which
// something of this mesh would respond instead. clashes explains the latter.
func (c *issuerConn) foreignEndpoints(own preflight.Side) (endpoints, clashes []string) {
	for _, at := range c.token.Endpoints {
		theirs := preflight.Side{Endpoints: []string{at}, Exposure: preflight.Exposure{Nodes: hostport.IPs([]string{at})}}
		theirs.Info.Name = c.token.Cluster
		switch found := preflight.NodeConflicts(own, theirs); {
		case len(found) == 0:
			endpoints = append(endpoints, at)
		case clashes == nil:
			clashes = found
		}
	}
	return endpoints, clashes
}

func (c *issuerConn) apiProbe(own preflight.Side, endpoint string, report func(peercheck.Check)) peernet.Probe {
	pin := nodelink.Pin{Cluster: c.token.Cluster, CA: c.token.Authority, Source: "token", OwnCA: own.Authority}
	return c.network.ProberOf(c.token.Cluster).Probe(endpoint, pin.TLS(endpoint, c.network.Now), report)
}

func (c *issuerConn) credential() *rpc.Credential {
	return &rpc.Credential{Id: c.token.ID, Secret: c.token.Secret}
}

func (c *issuerConn) look(ctx context.Context, own preflight.Side, probe bool) (*rpc.LookResponse, error) {
	ctx, cancel := c.network.WithTimeout(ctx, c.token.Cluster, joinTimeout, 2+joinerProbeTrips)
	defer cancel()
	resp, err := c.link.Look(ctx, &rpc.LookRequest{Token: c.credential(), Joiner: own.Message(), Probe: probe})
	return resp, rpc.FromPeer(c.token.Cluster, err)
}
