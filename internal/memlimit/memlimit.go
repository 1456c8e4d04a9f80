// Package memlimit reads the memory limit of the process's cgroup. It imports only
// the standard library, so that it is initialized early.
package memlimit

import (
	"io/fs"
	"math"
	"path"
	"strconv"
	"strings"
)

// Read returns the tightest memory limit of the process's cgroup and its ancestors,
// and the fewest bytes left below any of them. Both are math.MaxUint64 if there is no
// limit. The page cache counts as used.
func Read(root fs.FS) (tightest, free uint64) {
	tightest = math.MaxUint64
	free = math.MaxUint64
	cgroups, _ := fs.ReadFile(root, "proc/self/cgroup")
	for line := range strings.Lines(string(cgroups)) {
		_, line, _ = strings.Cut(strings.TrimSpace(line), ":")
		controllers, dir, _ := strings.Cut(line, ":")
		mount := "sys/fs/cgroup"
		usage := "memory.current"
		limits := []string{"memory.max", "memory.high"}
		if controllers == "memory" { // cgroup v1
			mount = mount + "/memory"
			usage = "memory.usage_in_bytes"
			limits = []string{"memory.limit_in_bytes"}
		} else if controllers != "" {
			continue
		}
		// A container may have its own cgroup mounted as the root.
		for dir = path.Join(mount, dir); strings.HasPrefix(dir, mount); dir = path.Dir(dir) {
			for _, name := range limits {
				if limit, ok := readNumber(root, path.Join(dir, name)); ok {
					used, _ := readNumber(root, path.Join(dir, usage))
					tightest = min(tightest, limit)
					free = min(free, limit-min(used, limit))
				}
			}
		}
	}
	return tightest, free
}

// readNumber returns false for a missing file, and for "max".
func readNumber(root fs.FS, name string) (uint64, bool) {
	text, _ := fs.ReadFile(root, name)
	n, err := strconv.ParseUint(strings.TrimSpace(string(text)), 10, 64)
	return n, err == nil
}
