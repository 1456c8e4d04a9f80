//go:build linux

package server

import (
	"context"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"math/rand/v2"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"go.etcd.io/etcd/server/v3/lease"
	"google.golang.org/grpc"
)

// leaseTag is the upper part of the IDs of one owner's leases. etcd's leases have
// no owner, and a tag in the ID needs no state that members would have to share.
// To a confined user, other leases do not exist, so a client that has one from
// earlier credentials replaces it.
type leaseTag int64

const (
	// leaseBits is the random part of an ID. It also bounds an owner's leases.
	leaseBits     = 14
	grantAttempts = 8
	// maxOwnTTL is the longest lease of a confined user, in seconds.
	maxOwnTTL = 24 * 60 * 60
)

func tagOf(owner string) leaseTag {
	sum := sha256.Sum256([]byte(owner))
	// The top bits make the ID positive and nonzero.
	return leaseTag((binary.BigEndian.Uint64(sum[:])>>2 | 1<<62) >> leaseBits)
}

func (t leaseTag) owns(id int64) bool { return id>>leaseBits == int64(t) }

// granting returns a handler that grants a lease with a free ID of this owner.
func (t leaseTag) granting(r *pb.LeaseGrantRequest, handler grpc.UnaryHandler) (grpc.UnaryHandler, error) {
	switch {
	case r.GetID() != 0:
		return nil, errors.New("it may not choose a lease ID")
	case r.GetTTL() > maxOwnTTL:
		return nil, fmt.Errorf("its leases last at most %d s", maxOwnTTL)
	}
	return func(ctx context.Context, _ any) (resp any, err error) {
		for range grantAttempts {
			id := int64(t)<<leaseBits | rand.Int64N(1<<leaseBits)
			resp, err = handler(ctx, &pb.LeaseGrantRequest{TTL: r.GetTTL(), ID: id})
			if !errors.Is(err, rpctypes.ErrGRPCLeaseExist) {
				break
			}
		}
		return resp, err
	}, nil
}

// ownLeasesStream keeps a confined user from renewing others' leases.
type ownLeasesStream struct {
	grpc.ServerStream
	tag leaseTag
}

func (s ownLeasesStream) RecvMsg(m any) error {
	err := s.ServerStream.RecvMsg(m)
	if r, ok := m.(*pb.LeaseKeepAliveRequest); ok && err == nil && !s.tag.owns(r.GetID()) {
		r.ID = int64(lease.NoLease) // etcd responds that it has expired.
	}
	return err
}
