package etcd

import "golang.org/x/sys/unix"

func clampSegments(fd uintptr) {
	_ = unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_MAXSEG, segmentSize)
}
