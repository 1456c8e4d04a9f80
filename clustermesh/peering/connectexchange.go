package peering

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"

	"causeway/clustermesh/internal/nodelink"
	"causeway/clustermesh/peering/gossipkeys"
	"causeway/clustermesh/peering/internal/rpc"
	"causeway/clustermesh/peering/peerstore"
	"causeway/clustermesh/peering/records"
	"causeway/clustermesh/peering/tokens"
	"causeway/identity/pki"
	"causeway/internal/wait/rtt"
	"causeway/kvstore"
)

// This file has the joiner's part of the certificate exchange, and its
// rollback.

// undo holds rollback steps, which run in reverse order.
type undo []func(context.Context) error

func (u *undo) add(back func(context.Context) error) { *u = append(*u, back) }

// rollBack undoes a failed connect.
func (c *connect) rollBack(ctx context.Context, why error) {
	if len(c.undo) == 0 {
		return
	}
	c.info(StageUndo, "rolling back after a failure: %s", nodelink.Sanitize(why.Error()))
	for _, v := range slices.Backward(c.undo) {
		// Each step has its own timeout, so that an unresponsive peer does not
		// prevent cleaning up the local etcd.
		ctx, cancel := c.withTimeout(context.WithoutCancel(ctx), rollbackTimeout, 3*rtt.Request)
		if err := v(ctx); err != nil {
			c.local.Log.Warn("failed to fully roll back a failed connect", "cluster", c.token.Cluster, "error", err)
			c.info(StageUndo, "%s", nodelink.Sanitize(err.Error()))
		}
		cancel()
	}
	c.undo = nil
}

// join exchanges certificates and creates a user for each cluster in the
// other's etcd.
func (c *connect) join(ctx context.Context) error {
	if err := c.awaitOtherMerge(ctx); err != nil {
		return err
	}
	old, replaces, err := c.connector.records.ToReplace(ctx, c.terms)
	if err != nil {
		return err
	}
	authority, err := c.connector.keys.Authority(ctx)
	if err != nil {
		return err
	}
	user := pki.PeerUser(c.issuer.Info.Name)
	err = c.connector.records.AsRoot(ctx, func(access peerstore.Administrator) error {
		// Revoke even if the outcome of GrantRead is unknown.
		c.undo.add(func(ctx context.Context) error { return c.connector.records.Revoke(ctx, user) })
		return access.GrantRead(ctx, user, peerstore.ReadPrefix(c.terms.Scope))
	})
	if err != nil {
		return fmt.Errorf("create user %s in the local etcd: %w", user, err)
	}
	c.info(StageJoin, "created a read-only etcd user for %s", c.issuer.Info.Name)
	resp, key, err := c.exchange(ctx, authority, user)
	if err != nil {
		return err
	}
	if err := c.buildRecord(resp, key, user); err != nil {
		return err
	}
	c.info(StageJoin, "exchanged certificates with %s", c.issuer.Info.Name)
	if err = c.acceptIDs(resp); err == nil {
		err = c.write(ctx, old, replaces)
	}
	// This is undone first, while the record still keeps a transit link up.
	c.undo.add(c.undoAtIssuer)
	if err != nil {
		return err
	}
	return c.adopt(ctx, resp.GetKeys())
}

// undoAtIssuer asks the issuer to forget this cluster. For a transit peer, it first
// tries the token's endpoint, because the link may not be up.
func (c *connect) undoAtIssuer(ctx context.Context) error {
	if !c.peer.ByTransit() {
		return c.connector.client.SendLeave(ctx, c.peer, true)
	}
	dial := func(ctx context.Context, at string) (net.Conn, error) {
		if c.token.Hub != "" {
			return c.network.DialHub(ctx, c.token.Hub, c.token.Cluster)
		}
		if slices.Contains(c.token.Transit, at) {
			return c.network.DialGuest(ctx, at, tokens.GuestKey(c.token.Secret))
		}
		return c.network.DialTCP(ctx, at)
	}
	first, cancel := c.withTimeout(ctx, rollbackTimeout/2, rtt.Request+2) // a guest has a second TLS handshake
	defer cancel()
	err := c.connector.client.CallAt(first, c.peer, dial, []string{c.endpoint}, func(l *rpc.Link) error {
		_, err := l.Leave(first, &rpc.LeaveRequest{Undo: true})
		return err
	})
	if err == nil || errors.Is(err, records.ErrLeft) {
		return nil
	}
	return c.connector.client.SendLeave(ctx, c.peer, true)
}

// exchange signs the issuer's CSR and requests this cluster's certificate. If a
// different node responds than the one that handled Look, it repeats Look once.
func (c *connect) exchange(
	ctx context.Context, authority *pki.Authority, user string,
) (resp *rpc.JoinResponse, key []byte, err error) {
	ctx, cancel := c.withTimeout(ctx, joinTimeout, 3) // Join, and Look and Join again
	defer cancel()
	request, key, err := pki.NewRequest()
	if err != nil {
		return nil, nil, err
	}
	used, err := c.local.usedIDs(ctx, c.token.Cluster)
	if err != nil {
		return nil, nil, err
	}
	var keys [][]byte
	if c.own.Leads {
		keys = c.local.Ring().Keys
	}
	for again := true; ; again = false {
		cert, err := authority.Sign(c.request, pki.Request{User: user}, c.local.Now())
		if err != nil {
			return nil, nil, fmt.Errorf("cluster %s: %w", c.token.Cluster, err)
		}
		if leaf, err := pki.ParseCert(cert); err == nil {
			c.peer.UserExpires = leaf.NotAfter
		}
		resp, err = c.link.Join(ctx, &rpc.JoinRequest{
			Token: c.credential(), Joiner: c.own.Message(), Certificate: cert, Request: request, Isolated: c.isolated,
			LinkKey: c.linkKeyMessage(), Keys: keys,
			UsedIds: used.Message(),
		})
		if err == nil {
			return resp, key, nil
		}
		err = rpc.FromPeer(c.token.Cluster, err)
		if !again || rpc.ReasonIn(err) != rpc.Refusal_LOOK_AGAIN {
			return nil, nil, err
		}
		look, err := c.look(ctx, c.own, false)
		if err != nil {
			return nil, nil, err
		}
		c.request = look.GetRequest()
	}
}

// buildRecord builds the peer record from the issuer's response.
func (c *connect) buildRecord(resp *rpc.JoinResponse, key []byte, user string) error {
	authority, err := pki.ParseAuthorityCert(c.issuer.AuthorityPEM)
	if err != nil {
		return err
	}
	leaf, err := records.CheckSigned(resp.GetCertificate(), authority, c.local.Self.Cluster, c.local.Now())
	if err != nil {
		return fmt.Errorf("the certificate issued by cluster %s is invalid: %w", c.token.Cluster, err)
	}
	pair := pki.Pair{Cert: pki.EncodeCert(leaf), Key: key}
	if _, err := pair.TLS(); err != nil {
		return fmt.Errorf("the certificate issued by cluster %s is for a different key", c.token.Cluster)
	}
	if err := gossipkeys.Check(resp.GetKeys()); err != nil {
		return fmt.Errorf("cluster %s: %w", c.token.Cluster, err)
	}
	c.peer = records.Peer{
		Cluster: c.issuer.Info, State: records.Joining, Since: c.local.Now(),
		Authority: string(c.issuer.AuthorityPEM), Cert: string(pair.Cert), Key: string(pair.Key), User: user,
		UserExpires: c.peer.UserExpires, Isolated: c.isolated,
		Restricted: c.issuer.Restricted, Access: c.local.newAccess(),
	}
	c.terms.Apply(&c.peer)
	c.peer.SetRoute(c.issuer.Route(c.own.Path, c.linkKey))
	return nil
}

// write stores the peer record, unless another command has written one
// meanwhile.
func (c *connect) write(ctx context.Context, old peerstore.StoredPeer, replaces bool) error {
	key := records.PeerKey(c.peer.Name())
	unlocked, err := awaitUnlocked(ctx, c.local.Config, c.own.MergeID, mergeLockWait)
	if err != nil {
		return err
	}
	err = c.local.writeWithAliases(ctx, &c.peer, c.issuer, []kvstore.Condition{
		{Key: key, Revision: old.Revision}, unlocked,
	})
	if errors.Is(err, kvstore.ErrConflict) {
		return fmt.Errorf("another command is connecting or disconnecting peer %s; try again with a new token",
			c.peer.Name())
	}
	c.undo.add(func(ctx context.Context) error { return c.connector.records.Delete(ctx, c.peer) })
	if err != nil {
		return fmt.Errorf("write the record of peer %s: %w", c.peer.Name(), err)
	}
	if replaces {
		return c.connector.records.Revoke(ctx, old.User)
	}
	return nil
}

// adopt switches to the mesh's gossip keys.
func (c *connect) adopt(ctx context.Context, keys [][]byte) error {
	own := c.local.Ring().Keys
	if len(own) > 0 && string(own[0]) == string(keys[0]) {
		return nil
	}
	if err := c.local.Adopt(ctx, keys); err != nil {
		return fmt.Errorf("switch to the gossip keys of %s's mesh: %w", c.peer.Name(), err)
	}
	c.info(StageJoin, "switched to the gossip keys of %s's mesh", c.peer.Name())
	return nil
}
