package peerstore

import (
	"context"
	"errors"
	"fmt"
	"time"

	"causeway/identity/pki"
)

// ErrBadRequest means that a joiner's CSR was rejected.
var ErrBadRequest = errors.New("the CSR was rejected")

// ReplaceUser gives a peer a new user. The old one goes first, so that a failure
// never leaves a user that no record names.
func (r *Store) ReplaceUser(
	ctx context.Context, p StoredPeer, request []byte, timeout time.Duration,
) (cert []byte, err error) {
	authority, err := r.Authority(ctx)
	if err != nil {
		return nil, err
	}
	old := p.User
	user := pki.PeerUser(p.Name())
	if cert, err = authority.Sign(request, pki.Request{User: user}, r.Now()); err != nil {
		return nil, fmt.Errorf("%w: %w", ErrBadRequest, err)
	}
	leaf, err := pki.ParseCert(cert)
	if err != nil {
		return nil, err
	}
	p.FirstUser = p.Connection()
	p.User = user
	p.UserExpires = leaf.NotAfter
	p.Restricted = true
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), timeout)
	defer cancel()
	err = r.AsRoot(ctx, func(access Administrator) error {
		if err := access.Revoke(ctx, old); err != nil {
			return err
		}
		err := access.GrantRead(ctx, user, ReadPrefix(p.Scope))
		if err == nil {
			err = r.Swap(ctx, p)
		}
		if err != nil {
			return errors.Join(err, access.Revoke(ctx, user))
		}
		return nil
	})
	if err == nil {
		r.Log.Info("replaced a peer's user at its request", "cluster", p.Name(), "user", user)
	}
	return cert, err
}
