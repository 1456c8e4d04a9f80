//go:build linux

package etcd

import (
	"context"
	"slices"

	"go.etcd.io/etcd/client/pkg/v3/types"
	clientv3 "go.etcd.io/etcd/client/v3"

	"causeway/kvstore/internal/protocol"
)

// ReplaceMember removes the member at a peer URL and adds a new one. Each request
// needs a quorum, which this member is not part of.
func ReplaceMember(ctx context.Context, client *clientv3.Client, address string, learner bool) (types.ID, error) {
	ctx, cancel := context.WithTimeout(ctx, protocol.RejoinTimeout)
	defer cancel()
	list, err := client.MemberList(ctx)
	if err != nil {
		return 0, err
	}
	for _, m := range list.Members {
		if !slices.Contains(m.PeerURLs, address) {
			continue
		}
		if _, err := client.MemberRemove(ctx, m.ID); err != nil {
			return 0, err
		}
	}
	add := client.MemberAdd
	if learner {
		add = client.MemberAddAsLearner
	}
	added, err := add(ctx, []string{address})
	if err != nil {
		return 0, err
	}
	return types.ID(added.Member.ID), nil
}
