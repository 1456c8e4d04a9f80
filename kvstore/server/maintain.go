//go:build linux

package server

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/client/pkg/v3/types"
	"go.etcd.io/etcd/server/v3/etcdserver"
	"go.etcd.io/etcd/server/v3/storage/mvcc"
	"go.uber.org/zap"

	"causeway/kvstore/internal/protocol"
)

const (
	maintainInterval = 2 * time.Second
	// maintainRetry is the pause after a failure, such as a full disk.
	maintainRetry = 15 * time.Second
	// writableBelow is the percentage of the quota below which the NOSPACE alarm
	// is disarmed. The gap keeps the alarm from flapping.
	writableBelow = 90
	// retainedWAL bounds the WAL that etcd keeps even after a snapshot: five
	// segments, each of which may overshoot, and a preallocated one.
	retainedWAL = 8 * walSegment
)

// maintenance automates, for one member, the work of etcdctl
// compact, defrag and alarm disarm. It runs in-process and needs no credentials.
type maintenance struct {
	server *etcdserver.EtcdServer
	others *survey // nil for a single member
	// reclaimed is the revision at which space was reclaimed during the current
	// alarm. Another attempt is useless until a key is deleted.
	reclaimed int64
}

// maintain runs until ctx ends or the server stops.
func maintain(ctx context.Context, server *etcdserver.EtcdServer, others *survey) {
	m := maintenance{server: server, others: others}
	for pause := maintainInterval; ; {
		select {
		case <-ctx.Done():
			return
		case <-server.StoppingNotify():
			return
		case <-time.After(pause):
		}
		pause = maintainInterval
		if err := m.step(ctx); err != nil && ctx.Err() == nil {
			server.Logger().Warn("database maintenance failed, retrying", zap.Error(err))
			pause = maintainRetry
		}
	}
}

func (m *maintenance) step(ctx context.Context) error {
	if m.largeWAL() {
		// etcd snapshots by entry count, whatever their size, and only a snapshot
		// lets it delete WAL segments. The call sets an unsynchronized flag; if that
		// update is lost, the next step repeats it.
		m.server.ForceSnapshot()
	}
	alarms := m.server.Alarms()
	full := slices.ContainsFunc(alarms, func(a *pb.AlarmMember) bool { return a.Alarm == pb.AlarmType_NOSPACE })
	err := m.reclaim(ctx, full)
	for _, a := range alarms {
		if !m.resolved(ctx, a) {
			continue
		}
		disarm := &pb.AlarmRequest{Action: pb.AlarmRequest_DEACTIVATE, MemberID: a.MemberID, Alarm: a.Alarm}
		if _, err := m.server.Alarm(ctx, disarm); err != nil {
			return fmt.Errorf("disarm the %s alarm: %w", a.Alarm, err)
		}
		m.server.Logger().Warn("disarmed an alarm whose cause is resolved", zap.Stringer("alarm", a.Alarm))
	}
	return err
}

// reclaim shrinks the database file. It discards history only if etcd is full,
// because watches that lag behind then have to list again.
func (m *maintenance) reclaim(ctx context.Context, full bool) error {
	if !full {
		m.reclaimed = 0
		db := m.server.Backend()
		if db.Size() > m.ofQuota(protocol.NearlyFullPercent) && db.Size()-db.SizeInUse() > m.ofQuota(10) {
			return m.defragment()
		}
		return nil
	}
	revision := m.server.KV().Rev()
	if revision == m.reclaimed {
		return nil
	}
	_, err := m.server.Compact(ctx, &pb.CompactionRequest{Revision: revision, Physical: true})
	if err != nil && !errors.Is(err, mvcc.ErrCompacted) { // another member was first
		return fmt.Errorf("compact: %w", err)
	}
	if err := m.defragment(); err != nil {
		return err
	}
	m.reclaimed = revision
	return nil
}

func (m *maintenance) defragment() error {
	before := m.server.Backend().Size()
	if err := m.server.Defragment(); err != nil {
		return fmt.Errorf("defragment: %w", err)
	}
	m.server.Logger().Warn("defragmented the database", zap.Int64("bytes-before", before),
		zap.Int64("bytes-after", m.server.Backend().Size()), zap.Int64("quota-bytes", m.server.Cfg.QuotaBackendBytes))
	return nil
}

// resolved reports whether this member may disarm an alarm. Any member's alarm
// blocks the whole cluster, and outlives that member.
func (m *maintenance) resolved(ctx context.Context, a *pb.AlarmMember) bool {
	owner := m.server.Cluster().Member(types.ID(a.MemberID))
	if a.Alarm != pb.AlarmType_NOSPACE {
		// The corrupt member was replaced. ID 0 means that no majority agreed.
		return owner == nil && a.MemberID != 0
	}
	if m.server.Backend().Size() >= m.ofQuota(writableBelow) || m.largeWAL() {
		return false
	}
	if owner == nil || owner.ID == m.server.MemberID() || m.others == nil {
		return true
	}
	// A running member decides for itself: its quota may be smaller.
	list, _ := m.others.members(ctx, owner.PeerURLs[0])
	return list == nil
}

func (m *maintenance) ofQuota(percent int64) int64 {
	return m.server.Cfg.QuotaBackendBytes / 100 * percent
}

// largeWAL reports whether the WAL leaves too little of the volume for another
// burst of writes.
func (m *maintenance) largeWAL() bool {
	files, _ := os.ReadDir(m.server.Cfg.WALDir()) // etcd reports an unreadable WAL itself
	var size int64
	for _, f := range files {
		if info, err := f.Info(); err == nil {
			size += info.Size()
		}
	}
	return size > max(retainedWAL, m.ofQuota(50))
}
