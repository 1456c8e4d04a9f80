package heap

import (
	"io/fs"
	"math"
	"path"
	"strconv"
	"strings"
)

// freeMemory returns the bytes left below the tightest memory limit of the
// process's cgroup and its ancestors. The page cache counts as used.
func freeMemory(root fs.FS) uint64 {
	free := uint64(math.MaxUint64)
	cgroups, _ := fs.ReadFile(root, "proc/self/cgroup")
	for line := range strings.Lines(string(cgroups)) {
		_, line, _ = strings.Cut(strings.TrimSpace(line), ":")
		controllers, dir, _ := strings.Cut(line, ":")
		mount, usage, limits := "sys/fs/cgroup", "memory.current", []string{"memory.max", "memory.high"}
		if controllers == "memory" { // cgroup v1
			mount, usage, limits = mount+"/memory", "memory.usage_in_bytes", []string{"memory.limit_in_bytes"}
		} else if controllers != "" {
			continue
		}
		// A container may have its own cgroup mounted as the root.
		for dir = path.Join(mount, dir); strings.HasPrefix(dir, mount); dir = path.Dir(dir) {
			for _, name := range limits {
				if limit, ok := readNumber(root, path.Join(dir, name)); ok {
					used, _ := readNumber(root, path.Join(dir, usage))
					free = min(free, limit-min(used, limit))
				}
			}
		}
	}
	return free
}

// readNumber returns false for a missing file, and for "max".
func readNumber(root fs.FS, name string) (uint64, bool) {
	text, _ := fs.ReadFile(root, name)
	n, err := strconv.ParseUint(strings.TrimSpace(string(text)), 10, 64)
	return n, err == nil
}
