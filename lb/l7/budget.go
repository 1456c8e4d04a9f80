package l7

import (
	"math"
	"runtime/debug"
	"syscall"

	"causeway/lb/l7/internal/dns"
)

const (
	// reservedFiles are for the admin sockets, the feed, the listeners, up to
	// 512 health checks and up to 256 probes of silent backends.
	reservedFiles = 1024
	// socketMemory is the heap that is set aside for a socket, in bytes. An idle
	// one needs a tenth of that.
	socketMemory = 24 << 10
	// queryMemory keeps the goroutines of pending DNS queries below a quarter of
	// the heap.
	queryMemory = 64 << 10
)

// budget divides the process's files and memory, so that traffic exhausts neither.
type budget struct {
	sockets     int // TCP, to clients and to backends
	queries     int // pending DNS queries over UDP, with a socket each
	pipes       int // for splicing, with two files each
	http2Memory int // Limits.HTTP2Memory
}

// heapLimit returns GOMEMLIMIT in bytes, which the agent sets, or 0.
func heapLimit() int64 {
	if limit := debug.SetMemoryLimit(-1); limit != math.MaxInt64 {
		return limit
	}
	return 0
}

// fileLimit returns RLIMIT_NOFILE, which Go has raised to the hard limit.
func fileLimit() int {
	limit := syscall.Rlimit{Cur: 1024}
	_ = syscall.Getrlimit(syscall.RLIMIT_NOFILE, &limit) // Linux's default remains.
	return int(min(limit.Cur, math.MaxInt32))
}

// newBudget takes the heap limit in bytes, or 0 for none.
func newBudget(cfg *Config, files int, heap int64) budget {
	files -= min(reservedFiles, files/4)
	b := budget{pipes: files / 32, http2Memory: cfg.Limits.HTTP2Memory}
	if !cfg.Gateway {
		b.queries = min(files/5, dns.DefaultMaxPending)
	}

	b.sockets = files - 2*b.pipes - b.queries
	if n := cfg.Limits.Connections; n > 0 && n <= b.sockets/2 {
		b.sockets = 2 * n
	}

	if heap > 0 {
		b.sockets = min(b.sockets, int(heap/socketMemory))
		b.queries = min(b.queries, int(heap/queryMemory))
		if half := int(heap / 2); b.http2Memory == 0 || half < b.http2Memory {
			b.http2Memory = half
		}
	}
	return b
}
