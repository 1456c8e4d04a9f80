package datapath

import (
	"fmt"
	"os"
	"sync"
	"sync/atomic"
	"unsafe"

	"github.com/cilium/ebpf"
	"golang.org/x/sys/unix"
)

// nameCountersMap is memory that the agent and all proxies share, because they
// all write to the maps of DNS answers.
const nameCountersMap = "policy_name_counts"

// nameCounter is an index in that map.
type nameCounter int

const (
	addressesAdded nameCounter = iota
	addressesLost
	answersAdded
	answersLost
)

func nameCountersSpec() *ebpf.MapSpec {
	return &ebpf.MapSpec{
		Name: nameCountersMap, Type: ebpf.Array, KeySize: 4, ValueSize: 8, MaxEntries: 16,
		Flags: unix.BPF_F_MMAPABLE,
	}
}

// nameCounters is safe for concurrent use.
type nameCounters struct {
	pinned *lazyMap
	mu     sync.Mutex
	memory []byte
}

// open is idempotent.
func (c *nameCounters) open() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	err := c.pinned.create()
	if err != nil || c.memory != nil {
		return err
	}
	c.memory, err = unix.Mmap(c.pinned.m.Load().FD(), 0, os.Getpagesize(), unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED)
	if err != nil {
		return fmt.Errorf("mmap %s: %w", nameCountersMap, err)
	}
	return nil
}

// add returns the counter's new value, or 0 unless the counters are open.
func (c *nameCounters) add(counter nameCounter, n uint64) uint64 {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.memory == nil {
		return 0
	}
	return (*atomic.Uint64)(unsafe.Pointer(&c.memory[8*counter])).Add(n)
}

func (c *nameCounters) get(counter nameCounter) uint64 { return c.add(counter, 0) }

func (c *nameCounters) close() (err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.memory != nil {
		err = unix.Munmap(c.memory)
		c.memory = nil
	}
	return err
}
