package heap

import (
	"math"
	"testing"
	"testing/fstest"
)

func TestBurstPercent(t *testing.T) {
	const MiB, unlimited = 1 << 20, math.MaxUint64
	for _, c := range []struct {
		live, free  uint64
		usual, want int
	}{
		{0, unlimited, 400, 400}, {32 * MiB, unlimited, 50, 100}, {96 * MiB, unlimited, 20, 50},
		{1000 * MiB, unlimited, 20, 35}, {1000 * MiB, 100 * MiB, 20, 25}, {1000 * MiB, 0, 20, 20},
	} {
		if got := burstPercent(c.usual, c.live, c.free); got != c.want {
			t.Errorf("%+v: got %d", c, got)
		}
	}
}

func TestFreeMemory(t *testing.T) {
	for name, c := range map[string]struct {
		cgroups string
		files   map[string]string
		want    uint64
	}{
		"no limit":  {"0::/", map[string]string{"memory.max": "max", "memory.current": "30"}, math.MaxUint64},
		"container": {"0::/", map[string]string{"memory.max": "100", "memory.current": "30"}, 70},
		"throttled": {"0::/", map[string]string{"memory.max": "100", "memory.high": "20", "memory.current": "30"}, 0},
		"pod": {"0::/pod/agent", map[string]string{
			"pod/agent/memory.max": "100", "pod/agent/memory.current": "30", "pod/memory.max": "120", "pod/memory.current": "80",
		}, 40},
		"v1": {"5:cpu:/\n4:memory:/pod/agent\n0::/", map[string]string{
			"memory/memory.limit_in_bytes": "100", "memory/memory.usage_in_bytes": "30",
		}, 70},
	} {
		root := fstest.MapFS{"proc/self/cgroup": {Data: []byte(c.cgroups + "\n")}}
		for file, text := range c.files {
			root["sys/fs/cgroup/"+file] = &fstest.MapFile{Data: []byte(text + "\n")}
		}
		if got := freeMemory(root); got != c.want {
			t.Errorf("%s: %d bytes, want %d", name, got, c.want)
		}
	}
}
