package server

import (
	"context"
	"strconv"

	"golang.org/x/sys/unix"
	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"

	"causeway/kvstore/internal/protocol"
)

// minFreeDisk is the free space below which a member warns, in bytes: two WAL
// segments of etcd's default size.
const minFreeDisk = 128 << 20

// disk is a member's data directory.
type disk string

// call adds protocol.DiskHeader to the response if disk space is low.
func (d disk) call(ctx context.Context, req any, _ *grpc.UnaryServerInfo, handler grpc.UnaryHandler) (any, error) {
	var at unix.Statfs_t
	if err := unix.Statfs(string(d), &at); err == nil {
		if left := at.Bavail * uint64(at.Bsize); left < minFreeDisk {
			_ = grpc.SetHeader(ctx, metadata.Pairs(protocol.DiskHeader, strconv.FormatUint(left, 10))) // best effort
		}
	}
	return handler(ctx, req)
}

// Bounds of the default quota, in bytes. The upper one is etcd's own default.
const (
	minQuota = 1 << 20
	maxQuota = 2 << 30
)

// quota returns the default database quota. The volume also holds a copy of
// the database during defragmentation, and the WAL, which a burst of writes
// grows as fast as the database.
func (d disk) quota() int64 {
	var at unix.Statfs_t
	if err := unix.Statfs(string(d), &at); err != nil || at.Blocks == 0 {
		return maxQuota // the file system reports no size
	}
	return int64(min(max(at.Blocks*uint64(at.Bsize)/4, minQuota), maxQuota))
}
